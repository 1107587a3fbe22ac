"""What Patroni runs in place of pg_rewind, and before it copies its server again.

    before_discard.py SETTINGS rewind PG_REWIND -D DATA --source-server DSN
    before_discard.py SETTINGS copy --connstring=DSN

Both keep the WAL that is about to be discarded. `copy` is the first of Patroni's
`create_replica_methods`. It waits until a copy is safe, and always fails, so that Patroni goes on
to the next one.
"""

from __future__ import annotations

import json
import os
import shlex
import sys
import time
from contextlib import closing, suppress
from functools import partial

from pgstead.agent.common.files import write_durably
from pgstead.agent.common.pgdata import parse_controldata
from pgstead.agent.common.process import run_attached, run_program
from pgstead.agent.common.wait import ask_all
from pgstead.agent.common.wal import WalEnd
from pgstead.agent.daemon.etcd import Etcd
from pgstead.agent.daemon.libpq import SERVERS_WORDS, SqlError, SqlSession
from pgstead.agent.daemon.member import LocalMember, member_from
from pgstead.agent.failover.observation import EtcdView, etcd_view
from pgstead.agent.failover.proof import WalReport, roster_from
from pgstead.agent.failover.wal_reports import read_wal_report
from pgstead.agent.patroni.discarded_wal import keep_discarded_wal
from pgstead.agent.patroni.first_copy import rewind_to_any_site
from pgstead.agent.postgres.reserve import AS_WAL_SENDER
from pgstead.agent.rebuild.conditions import LEADER_WAL_QUERY, LeaderWal
from pgstead.agent.rebuild.standby_copies import wait_for_other_standby

_ANSWER_SECONDS, _REPORT_SECONDS = 30, 10


def _parameters(dsn: str) -> dict[str, str]:
    return dict(word.partition("=")[::2] for word in shlex.split(dsn))


def _read_report(member: LocalMember, address: str) -> WalReport:
    patient = {**AS_WAL_SENDER, "connect_timeout": str(_REPORT_SECONDS)}
    with closing(SqlSession(member, address, crowded=False, **patient)) as session:
        return read_wal_report(session)


def _published(view: EtcdView, address: str) -> WalReport | None:
    """What the Patroni at that address has last written to etcd, if its server runs."""
    for name, member in view.members.items():
        if view.addresses.get(name) == address and member.running and member.timeline:
            return WalReport(WalEnd(member.timeline, member.position), primary=member.primary)
    return None


def leaders_end(view: EtcdView, answer: WalReport | Exception) -> WalEnd | None:
    """Where the leader's WAL ends, once it is promoted. One that is only slow is asked again.

    A password that was changed by hand must not prevent every repair, so Patroni's word counts
    where the login is refused.
    """
    is_refused = isinstance(answer, SqlError) and SERVERS_WORDS.search(str(answer))
    report = _published(view, view.address) if is_refused else answer
    return report.end if isinstance(report, WalReport) and report.primary else None


def is_complete(view: EtcdView, source: str, answer: WalReport | Exception, needed: WalEnd) -> bool:
    """Whether the copy may begin. From a source that is down it fails, and starts over."""
    report = answer if isinstance(answer, WalReport) else _published(view, source)
    return report is None or report.end >= needed


def _wait_for_complete_source(member: LocalMember, source: str) -> None:
    """Wait until a member is promoted, and the server at `source` has all that it then has.

    Patroni also copies a member that holds the leader key while its guard waits. The copy would be
    a witness for that member, although the former disk may have had commits that it lacks.
    """
    assert member.etcd is not None  # noqa: S101 - only Patroni members are copied
    etcd, patroni = Etcd(member.etcd, member.address, patient=True), os.getppid()
    needed, has_said = None, False

    def ask(address: str) -> WalReport | Exception:
        return ask_all(partial(_read_report, member), [address], _REPORT_SECONDS)[0]

    while os.getppid() == patroni:
        with suppress(OSError):
            view = etcd_view(etcd.read())
            if not view.cluster.is_strict:
                return
            if needed is None and view.address:
                needed = leaders_end(view, ask(view.address))
                if needed and source == view.address:
                    return
            if needed and (not source or is_complete(view, source, ask(source), needed)):
                return
        if not has_said:
            has_said = True
            print("the copy waits until a member is promoted", file=sys.stderr, flush=True)
        time.sleep(1.0)


def _leaders_wal(member: LocalMember, dsn: str) -> LeaderWal | None:
    parameters = _parameters(dsn)
    route = {
        name: parameters[name] for name in ("port", "sslmode", "sslrootcert") if name in parameters
    }

    def ask(host: str) -> LeaderWal:
        with closing(SqlSession(member, host, crowded=True, **route)) as session:
            return LeaderWal.of(session.rows(LEADER_WAL_QUERY)[0])

    (answer,) = ask_all(ask, [parameters.get("host", "")], _ANSWER_SECONDS)
    return answer if isinstance(answer, LeaderWal) else None


def _keep(member: LocalMember, dsn: str, cause: str) -> None:
    """A failure stops nothing: Patroni would remove the data all the same."""
    if not os.path.isdir(f"{member.data}/pg_wal"):
        return
    try:
        leader = _leaders_wal(member, dsn)
        message = keep_discarded_wal(member.programs, member.data, leader, cause)
    except OSError as error:
        message = f"{cause} discards WAL that cannot be kept: {error}"
    if message:
        print(f"{member.name}: {message}", file=sys.stderr, flush=True)


def _is_still_diverged(member: LocalMember, dsn: str) -> bool:
    """Before PostgreSQL 16, pg_rewind overlooks a timeline that has had no checkpoint yet.

    It then finds nothing to do after a late promotion, and the server would never start again.
    """
    if os.path.exists(f"{member.data}/backup_label"):  # it was rewound
        return False
    done = run_program(
        [f"{member.programs}/pg_controldata", member.data], {**os.environ, "LC_ALL": "C"}
    )
    timeline = int(parse_controldata(done.stdout).get("Min recovery ending loc's timeline", 0))
    leader = _leaders_wal(member, dsn)
    return bool(timeline and leader and not leader.shared(timeline))


def _main(file: str, verb: str, *argv: str) -> int:
    with open(file, "rb") as stream:
        settings = json.load(stream)
    member = member_from(settings["member"])
    if verb == "copy":
        dsn = dict(word.partition("=")[::2] for word in argv).get("--connstring", "")
        source = _parameters(dsn).get("host", "")
        _wait_for_complete_source(member, source)
        if os.path.isdir(f"{member.data}/pg_wal"):
            wait_for_other_standby(member, roster_from(settings["roster"]), source)
        _keep(member, dsn, "a new copy")
        print("this method makes no copy, and leaves that to the next one", file=sys.stderr)
        return 1
    dsn = argv[argv.index("--source-server") + 1] if "--source-server" in argv else ""
    if dsn:
        _keep(member, dsn, "a rewind")
    code = rewind_to_any_site(list(argv)) if settings["has_site"] else run_attached(argv)
    if dsn and settings["has_site"] and member.etcd:
        # Patroni may save the change that caused the rewind while that runs, and does so only once.
        with suppress(OSError, KeyError):
            config = Etcd(member.etcd, member.address).read("config")["config"].value
            write_durably(f"{member.data}/patroni.dynamic.json", config)
    if dsn and code == 0 and _is_still_diverged(member, dsn):
        print("pg_rewind has left the data on a timeline that the leader lacks", file=sys.stderr)
        return 1
    return code


if __name__ == "__main__":
    os._exit(_main(*sys.argv[1:]))  # a thread may be waiting in libpq
