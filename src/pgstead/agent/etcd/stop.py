"""stop.py STACK MACHINE PID: what systemd runs to stop an etcd member.

It hands over etcd's leadership and kills the member; `clusters/etcd/stop.py` says why.
"""

from __future__ import annotations

import json
import os
import re
import signal
import sys
from contextlib import suppress
from functools import partial

from pgstead.agent.backups.server import Failure
from pgstead.agent.common.process import (
    SERVICE_PATH,
    become_user,
    log_line,
    reason_of,
    run_program,
    send_signal,
)
from pgstead.agent.common.wait import ask_all, wait_until
from pgstead.agent.daemon.web import web_request
from pgstead.agent.on_call.cards import Card, Peer, load_cards
from pgstead.agent.on_call.probes import ASK_SECONDS, EtcdState, etcd_state, why_not
from pgstead.agent.on_call.tools import etcd_tls, etcdctl


def survives_a_kill(version: tuple[int, ...]) -> bool:
    """Whether its data stays like the other members' when it is killed (etcd's issue 13766)."""
    return not (3, 5, 0) <= version <= (3, 5, 2)


def _ask(card: Card, member: Peer, *words: str) -> str:
    call = etcdctl([card], [f"--endpoints=https://{member.place}", *words])
    done = run_program(call.words, {"PATH": SERVICE_PATH, **call.environment}, 2 * ASK_SECONDS)
    if done.returncode != 0:
        raise OSError(reason_of(done))
    return done.stdout


def _hand_over(card: Card) -> None:
    others = [member for member in card.members if member != card.own]
    ask = partial(etcd_state, tls=etcd_tls(card))
    if not ask(card.own.place).leads:
        return
    states = ask_all(ask, [member.place for member in others], ASK_SECONDS)
    for member, state in zip(others, states):
        if isinstance(state, EtcdState) and state.has_leader:
            try:
                (said,) = json.loads(_ask(card, member, "endpoint", "status", "--write-out=json"))
                _ask(card, card.own, "move-leader", f"{said['Status']['header']['member_id']:x}")
            except OSError as error:
                log_line(f"{member.name} does not take over etcd's leadership: {error}")
            else:
                log_line(f"{member.name} has taken over etcd's leadership")
                return


def _stop(stack: str, machine: str, pid: str) -> None:
    become_user("etcd")
    (card,) = (card for card in load_cards(stack) if card.own.name == machine)
    url = f"https://{card.own.place}/version"
    _, said = web_request(url, etcd_tls(card), timeout=ASK_SECONDS)
    if not survives_a_kill(tuple(map(int, re.findall(r"\d+", said["etcdserver"])[:3]))):
        return
    with suppress(OSError, Failure):  # the others elect a leader then
        _hand_over(card)
    # etcd does not catch this signal, and unlike SIGKILL, systemd takes it for a clean stop.
    send_signal(int(pid), signal.SIGHUP)
    wait_until(lambda: not os.path.exists(f"/proc/{pid}"), ASK_SECONDS, 0.02)


if __name__ == "__main__":
    try:
        _stop(*sys.argv[1:])
    except (OSError, Failure) as error:
        log_line(f"etcd is stopped without a handover: {why_not(error)}")
