"""The findings about a whole cluster of Patroni or etcd: its leader, standbys and quorum. Pure."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from pgstead.agent.common.user_data import IS_WHOLE
from pgstead.agent.daemon.keys import RECOVERY
from pgstead.agent.failover.proof import awaited_words
from pgstead.agent.health.facts import (
    ETCD,
    NOT_ASKED,
    PATRONI,
    BalancerAnswer,
    ClusterFacts,
    EtcdAnswer,
    Facts,
    MachineFacts,
    PatroniAnswer,
    Unknown,
    has_failed,
)
from pgstead.agent.health.finding import DOWN, LEADERLESS, NO_QUORUM, SUCCESSION, Finding
from pgstead.agent.health.problems import (
    IS_PAUSED,
    NO_LEADER,
    NO_SERVER,
    NO_STANDBY,
    lost_slot,
    uncopied_slots,
)
from pgstead.agent.health.verdicts import NO_STREAM, NO_WRITES, WITHOUT_ETCD, verdict
from pgstead.agent.postgres.standby_settings import ALIAS


def cluster_findings(facts: Facts) -> Iterator[Finding]:
    """A stack's only cluster is not named, and its subjects are the bare names of the checks."""
    leaderless = []
    for cluster in facts.clusters:
        members = _members(facts, PATRONI, cluster.name)
        problem = _leaderless(cluster, members)
        own = list(_of_cluster(cluster, members, facts))
        if problem:
            leaderless.append(cluster)
            following = [member for member in members if verdict(member).reason == NO_STREAM]
            if len(leaderless) == len(facts.clusters):
                without_primary = BalancerAnswer(0)
                following += (each for each in facts.machines if each.answer == without_primary)
            own[:0] = (
                problem.but(covers=_without_cause(following)),
                *waiting_problems(cluster.awaited, facts.file),
            )
        if IS_WHOLE:
            own = [_of(cluster.name, finding) for finding in own] if facts.clusters[1:] else own
            own += _detached(members)
        yield from own


def _members(facts: Facts, kind: str, cluster: str) -> list[MachineFacts]:
    return [each for each in facts.machines if (each.kind, each.cluster) == (kind, cluster)]


def _without_cause(machines: Sequence[MachineFacts]) -> tuple[str, ...]:
    """The subjects of those that have no trouble of their own."""
    return tuple(
        machine.name for machine in machines if not (machine.cause or has_failed(machine.pooler))
    )


def _of(cluster: str, finding: Finding) -> Finding:
    if finding.cluster:
        return finding
    key = finding.key or finding.check
    return finding.but(text=f"{cluster}: {finding.text}", cluster=cluster, key=key)


def _answers(members: Sequence[MachineFacts]) -> dict[str, PatroniAnswer]:
    return {each.name: each.answer for each in members if isinstance(each.answer, PatroniAnswer)}


def _leaderless(cluster: ClusterFacts, members: Sequence[MachineFacts]) -> Finding | None:
    answers = _answers(members)
    if members and all(has_failed(member.answer) for member in members):
        return Finding(NO_SERVER, LEADERLESS)
    is_led = cluster.has_leader
    if isinstance(is_led, Unknown):
        is_led = not answers or any(answer.leads for answer in answers.values())
    if is_led and all(verdict(member).state != NO_WRITES for member in members):
        return None
    return leaderless_problem([name for name, own in answers.items() if own.watchdog_failed])


def leaderless_problem(without_watchdog: Sequence[str]) -> Finding:
    """It names the members whose Patroni says `watchdog_failed`; their agents add the cause."""
    why = f": the watchdog does not work on {', '.join(without_watchdog)}"
    return Finding(NO_LEADER + (why if without_watchdog else ""), LEADERLESS)


def waiting_problems(awaited: Sequence[str], file: object) -> list[Finding]:
    """For whom the cluster waits, and the two ways on; nothing if it waits for nobody."""
    text = f"no member can be promoted: {awaited_words(awaited)}"
    hint = f"run `pgstead failover {file}`, which shows what may be lost"
    if RECOVERY not in awaited:
        hint = f"bring {awaited[0] if len(awaited) == 1 else 'them'} back, or {hint}"
    return [Finding(text, SUCCESSION, hint)] if awaited else []


def _of_cluster(
    cluster: ClusterFacts, members: Sequence[MachineFacts], facts: Facts
) -> Iterator[Finding]:
    leaders = [name for name, answer in _answers(members).items() if answer.leads]
    if leaders[1:]:
        hint = "stop PostgreSQL on each that etcd does not name as the leader"
        yield Finding(f"several members take writes: {', '.join(leaders)}", "writers", hint)
    if cluster.paused:
        yield IS_PAUSED
    in_maintenance = not cluster.strict and any(machine.rests for machine in facts.machines)
    needs_standby = cluster.synchronous and not (cluster.follows or in_maintenance)
    if needs_standby and cluster.has_standby is False:
        yield NO_STANDBY
    if IS_WHOLE:
        if cluster.follows and cluster.receives_wal is False:
            text = f"{cluster.name} receives no WAL from the site that it follows"
            yield Finding(text, "source", cluster=cluster.name)
    yield from (lost_slot(cluster.name, *slot) for slot in cluster.lost_slots.items())
    yield from uncopied_slots(cluster.uncopied_slots, facts.file)


def _detached(members: Sequence[MachineFacts]) -> Iterator[Finding]:
    """A standby goes on saying that it streams until its connection times out."""
    answers = _answers(members)
    if sum(answer.leads for answer in answers.values()) != 1:
        return
    served = {name.removesuffix(ALIAS) for own in answers.values() for name in own.standbys}
    for member in members:
        own = member.patroni
        if own.streams and own.name not in {"", *served} and not own.leads:
            if verdict(member).healthy and not member.rests:
                text = "it says that it streams, but the leader does not send it any WAL"
                yield Finding(text, DOWN, key="").on(member.name)


def quorum_findings(facts: Facts) -> Iterator[Finding]:
    """Without quorum, every member of etcd is unhealthy, and Patroni's members are without etcd."""
    for etcd in facts.etcd:
        members = _members(facts, ETCD, etcd.name)
        answers = [member.answer for member in members if isinstance(member.answer, EtcdAnswer)]
        has_quorum = any(answer.healthy or answer.no_space for answer in answers)
        is_refused = has_failed(etcd.is_readable)
        asked = [member for member in members if member.answer != NOT_ASKED]
        if etcd.is_readable is True or (not is_refused and (has_quorum or not asked)):
            continue
        text = "etcd has no quorum"
        if has_quorum and isinstance(etcd.is_readable, Unknown):
            text = f"etcd cannot be used ({etcd.is_readable.because})"
        following = [member for member in members if isinstance(member.answer, EtcdAnswer)]
        if IS_WHOLE:
            following += (
                machine
                for machine in facts.machines
                if verdict(machine).state == f"running{WITHOUT_ETCD}" and not facts.etcd[1:]
            )
        covers = () if has_quorum else _without_cause(following)
        problem = Finding(f"{text}, so there is no failover", NO_QUORUM, covers=covers)
        if IS_WHOLE:
            is_named = etcd.name and (facts.etcd[1:] or not facts.clusters)
            problem = _of(etcd.name, problem) if is_named else problem
        yield problem
