"""The `sitecustomize` of Patroni's process, as one joined text."""

from __future__ import annotations

import os
from contextlib import suppress

from pgstead.agent.common.user_data import IS_WHOLE
from pgstead.agent.patroni.etcd_writes import skip_writes_after_a_failure
from pgstead.agent.patroni.first_segments import mend_first_segments
from pgstead.agent.patroni.kept_files import spare_kept_files
from pgstead.agent.patroni.namesakes import keep_namesakes_out, share_aliases
from pgstead.agent.patroni.own_timeline import share_timeline_queries
from pgstead.agent.patroni.rewind_login import rewind_as_superuser
from pgstead.agent.patroni.running_server import keep_given_parameters
from pgstead.agent.patroni.slot_copies import advance_slots_quietly, copy_slots_in_turn
from pgstead.agent.patroni.sockets import change_sockets
from pgstead.agent.patroni.stale_primary import compare_forgotten_primary, require_current_keys
from pgstead.agent.patroni.standby_names import name_only_members
from pgstead.agent.patroni.subscribers import (
    copy_failover_slots,
    keep_unlisted_slots,
    leave_dropped_slots,
    stop_without_subscribers,
)
from pgstead.agent.patroni.wrapping import patroni_module

if __name__ == "__main__":
    os.environ.pop("PYTHONPATH", None)  # PostgreSQL and the hooks would inherit it
    change_sockets()
    for change in (
        name_only_members,
        keep_namesakes_out,
        share_aliases,
        compare_forgotten_primary,
        require_current_keys,
        mend_first_segments,
        copy_failover_slots,
        copy_slots_in_turn,
        advance_slots_quietly,
        keep_unlisted_slots,
        stop_without_subscribers,
        share_timeline_queries,
        rewind_as_superuser,
        keep_given_parameters,
    ):
        with suppress(ImportError, AttributeError):  # another program of the unit, or version
            change()
    if IS_WHOLE:
        for change in (leave_dropped_slots, spare_kept_files):
            with suppress(ImportError, AttributeError):
                change()
    if os.access("/dev/watchdog", os.W_OK):
        with suppress(ImportError, AttributeError):
            skip_writes_after_a_failure(patroni_module("dcs.etcd3").Etcd3)
