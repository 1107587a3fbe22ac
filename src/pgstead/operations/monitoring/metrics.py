"""A stack's metrics: what they are now, and what Prometheus needs to collect them."""

from __future__ import annotations

import base64
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path

import yaml

from pgstead.clients.http import Https
from pgstead.clusters.balancer import shut_out
from pgstead.connection import as_network, host_port
from pgstead.errors import ClientError, SpecError
from pgstead.membership import METRICS_USER, LoadBalancer, PatroniMember
from pgstead.monitoring.pages import merged
from pgstead.operations.connect.endpoints import write_private
from pgstead.operations.session import Session
from pgstead.parallel import side_by_side
from pgstead.spec.expansion import METRICS_PASSWORD

SECONDS = 15.0
"""How long a server may take for its page; PostgreSQL's counts everything that it has."""

INTERVAL = "15s"

PASSWORD_FILE = "metrics.password"  # noqa: S105 - a name

UNANSWERED = (502, 503, 504)
"""What HAProxy says, with a page of its own, if the server behind it does not answer."""


@dataclass(frozen=True, slots=True)
class Page:
    """A server's metrics. `job` is the kind of server, `instance` its machine."""

    job: str
    instance: str
    path: str
    balancer: LoadBalancer


def pages(session: Session) -> tuple[Page, ...]:
    """All pages of the stack. Raises `SpecError` if it serves none.

    Each load balancer serves those of all members. They are asked for through different ones, so
    that one that is down hides no more than necessary: on hosts, those of its own host.
    """
    found = [one.membership for one in session.machines]
    balancers = [one for one in found if isinstance(one, LoadBalancer) and one.metrics_port]
    if not any(isinstance(one, LoadBalancer) for one in found):
        raise SpecError(
            f"the stack {session.stack.name} has no load balancer to serve metrics",
            hint="metrics are for stacks with `cluster:` and `cluster.load_balancer`",
        )
    if not balancers:
        raise SpecError(
            f"the stack {session.stack.name} serves no metrics",
            hint=f"add `metrics: {{}}` to cluster.load_balancer in {session.file}, and run"
            " `pgstead up`",
        )
    return tuple(_pages(balancers))


def _pages(balancers: list[LoadBalancer]) -> Iterator[Page]:
    for one in balancers:
        yield Page("haproxy", one.name, "/haproxy", one)
    places: dict[str, int] = {}
    for page in dict.fromkeys(page for one in balancers for page in one.metrics_pages):
        job, _, instance = page.partition("/")
        places[job] = places.get(job, -1) + 1
        serving = [one for one in balancers if page in one.metrics_pages]
        yield Page(job, instance, f"/{page}", serving[places[job] % len(serving)])


def current(session: Session, tell: Callable[[str], None]) -> str:
    """All metrics as they are now, in Prometheus's text format, with the labels that it adds.

    `up` is 0 for a server that does not answer; `tell` gets the reason. Raises `ClientError` if
    none does.
    """
    session.use_running()
    wanted = pages(session)
    login = f"{METRICS_USER}:{_password(session)}"
    headers = {"Authorization": f"Basic {base64.b64encode(login.encode()).decode()}"}

    def ask(page: Page) -> str | ClientError:
        there = page.balancer
        try:
            server = Https(there.address, there.metrics_port or 0, there.operator, SECONDS)
            answer = server.ask("GET", page.path, headers=headers)
            if answer.status in UNANSWERED:
                return ClientError(f"it does not answer {there.name}")
            return answer.text if answer.ok else answer.error()
        except ClientError as error:
            return error

    answers = list(zip(wanted, side_by_side(ask, wanted), strict=True))
    failed = [(page, said) for page, said in answers if isinstance(said, ClientError)]
    if len(failed) == len(wanted):
        words = f"no load balancer serves metrics: {failed[0][1].message}"
        hint = f"`pgstead up {session.file}` starts what is stopped, and applies the stack file"
        if own := shut_out(wanted[0].balancer):
            hint = f"its allow_from does not include this computer: add {as_network(own)}"
        raise ClientError(words, hint=hint)
    for page, error in failed:
        tell(f"{page.instance}: no metrics of {page.job}: {error.message}")
    up = "# TYPE up gauge\nup {}\n"
    return merged(
        (
            {"job": page.job, "instance": page.instance, "stack": session.stack.name},
            up.format(0) if isinstance(said, ClientError) else up.format(1) + said,
        )
        for page, said in answers
    )


def scrape_configuration(session: Session) -> str:
    """Prometheus's configuration for the stack.

    Writes the password and the authority's certificate beside the state, since it names them.
    """
    if session.state.recorded():
        session.use_running()
    wanted = pages(session)
    folder = session.client_folder.absolute()
    name, trusted = _authorities(session, wanted)
    authority, password = folder / name, folder / PASSWORD_FILE
    write_private(authority, trusted)
    write_private(password, _password(session))
    job = {
        "job_name": session.stack.name,
        "scheme": "https",
        "scrape_interval": INTERVAL,
        "scrape_timeout": INTERVAL,
        "tls_config": {"ca_file": str(authority)},
        "basic_auth": {"username": METRICS_USER, "password_file": str(password)},
        "static_configs": [
            {
                "targets": [host_port(page.balancer.address, page.balancer.metrics_port)],
                "labels": {
                    "__metrics_path__": page.path,
                    "job": page.job,
                    "instance": page.instance,
                    "stack": session.stack.name,
                    "load_balancer": page.balancer.name,
                },
            }
            for page in wanted
        ],
    }
    return _about(authority, password) + yaml.safe_dump({"scrape_configs": [job]}, sort_keys=False)


def _authorities(session: Session, wanted: tuple[Page, ...]) -> tuple[str, str]:
    """A file's name, and the certificates of the authorities of all load balancers that are asked.

    Connection strings name `ca.crt` too, so that file is used only where it is PostgreSQL's.
    """
    trusted = "".join(dict.fromkeys(page.balancer.operator.ca for page in wanted))
    members = (one.membership for one in session.machines)
    of_postgres = {one.operator.ca for one in members if isinstance(one, PatroniMember)}
    return "ca.crt" if of_postgres == {trusted} else "metrics-ca.crt", trusted


def _password(session: Session) -> str:
    """The one that all load balancers accept: a new one only once `up` has brought it to them."""
    password = session.materials.password(METRICS_PASSWORD)
    return (*session.materials.former_passwords(METRICS_PASSWORD), password)[0]


def refresh_scrape_files(session: Session) -> Path | None:
    """Renew the files that `scrape_configuration` has written, if any; gives the password's."""
    file = session.client_folder.absolute() / PASSWORD_FILE
    if not file.exists():
        return None
    name, trusted = _authorities(session, pages(session))
    write_private(file.with_name(name), trusted)
    write_private(file, _password(session))
    return file


def _about(authority: Path, password: Path) -> str:
    return (
        "# For prometheus.yml. Prometheus has to be able to read these two files: copy them to a\n"
        "# place where it can, and change the paths below.\n"
        f"#   {authority}\n"
        f"#   {password}\n"
    )
