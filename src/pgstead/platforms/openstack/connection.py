"""The connection to the cloud: opened when first needed, one for all threads."""

from __future__ import annotations

import threading
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, cast

import openstack
import requests
from keystoneauth1.session import TCPKeepAliveAdapter
from openstack.exceptions import ConfigException
from urllib3.util.retry import Retry

from pgstead import debug_log
from pgstead.agent.common.urls import safe_url
from pgstead.engine.apply import WORKERS
from pgstead.platforms.openstack.errors import CREDENTIALS, CloudDown, explained, quiet
from pgstead.spec.nearest import suggestion
from pgstead.spec.openstack import OpenStackPlatform
from pgstead.waiting import pause

if TYPE_CHECKING:
    from openstack.block_storage.v3._proxy import Proxy as BlockStorage
    from openstack.compute.v2._proxy import Proxy as Compute
    from openstack.connection import Connection
    from openstack.image.v2._proxy import Proxy as Images
    from openstack.network.v2._proxy import Proxy as Network
    from urllib3 import BaseHTTPResponse

REFUSED = (429,)
"""Statuses after which any request is repeated: the cloud did nothing yet."""

FAILING = (502, 503, 504)
"""Statuses after which only requests that read are repeated: a change may have been made."""

RETRIES = 4
SECONDS = 60.0
"""For one answer of the cloud; also the longest Retry-After that is respected."""

Connect = Callable[[], "Connection"]


class Cloud:
    """One project of one cloud. May be used from several threads."""

    def __init__(self, settings: OpenStackPlatform, connect: Connect | None = None) -> None:
        quiet()
        self._connect = connect or (lambda: _connect(settings))
        self._opened: Connection | None = None
        self._guard = threading.RLock()
        self.requests = 0
        """How many requests have been sent so far."""

    @property
    def connection(self) -> Connection:
        """The open connection. Raises `CloudDown` if nothing says how to connect."""
        with self._guard:
            if self._opened is None:
                with explained("cannot connect to the cloud"):
                    self._opened = self._connect()
                self._watch(self._opened)
            return self._opened

    @property
    def compute(self) -> Compute:
        """Nova."""
        return cast("Compute", self._service("compute"))

    @property
    def network(self) -> Network:
        """Neutron."""
        return cast("Network", self._service("network"))

    @property
    def block_storage(self) -> BlockStorage:
        """Cinder."""
        return cast("BlockStorage", self._service("block_storage"))

    @property
    def image(self) -> Images:
        """Glance."""
        return cast("Images", self._service("image"))

    @property
    def project(self) -> str | None:
        """The project's id: without it, an administrator would see the things of all projects."""
        with explained("cannot connect to the cloud"):
            found = self.connection.current_project_id
        return str(found) if found else None

    def close(self) -> None:
        with self._guard:
            if self._opened is not None:
                self._opened.close()
            self._opened = None

    def _service(self, name: str) -> Any:
        """The service's proxy. The first use may request a token, which only one thread does."""
        with self._guard, explained(f"cannot connect to the cloud's {name.replace('_', ' ')}"):
            return getattr(self.connection, name)

    def _watch(self, connection: Connection) -> None:
        """Count all requests, where all of them pass; and repeat them as `Patience` says."""
        session = getattr(getattr(connection, "session", None), "session", None)
        if isinstance(session, requests.Session):
            session.hooks["response"].append(self._count)
            for scheme in ("http://", "https://"):
                session.mount(scheme, _adapter())

    def _count(self, *_: Any, **__: Any) -> None:
        with self._guard:
            self.requests += 1


class _LoggedAdapter(TCPKeepAliveAdapter):
    def send(
        self, request: requests.PreparedRequest, *arguments: Any, **options: Any
    ) -> requests.Response:
        with debug_log.call(f"{request.method} {safe_url(request.url or '')}") as call:
            response = super().send(request, *arguments, **options)
            request_id = response.headers.get("x-openstack-request-id", "")
            call.outcome = f"status {response.status_code} {request_id}"
        return response


def _adapter() -> TCPKeepAliveAdapter:
    """Connections are kept open, one for each change that runs side by side with others."""
    return _LoggedAdapter(max_retries=_patience(), pool_maxsize=WORKERS)


class Patience(Retry):
    """Repeats requests that the cloud refused to handle yet, and failed ones that only read."""

    def is_retry(self, method: str, status_code: int, has_retry_after: bool = False) -> bool:  # noqa: FBT001, FBT002 - as urllib3 calls it
        """Whether to try again after this answer."""
        refused = status_code in REFUSED
        return refused or super().is_retry(method, status_code, has_retry_after)

    def sleep(self, response: BaseHTTPResponse | None = None) -> None:
        """Wait for the next try. Raises `Interrupted` once the user wants the work to stop."""
        told = self.get_retry_after(response) if response is not None else None
        pause(self.get_backoff_time() if told is None else min(told, SECONDS))


def _patience() -> Retry:
    """Enough tries for the seconds that a service needs to restart."""
    return Patience(
        total=RETRIES,
        connect=2,
        read=2,
        status_forcelist=FAILING,
        allowed_methods=("GET", "HEAD"),
        backoff_factor=0.5,
        raise_on_status=False,
    )


def _connect(settings: OpenStackPlatform) -> Connection:
    """Connect by clouds.yaml and the OS_* variables, like every other client of the cloud.

    Raises `CloudDown` for a cloud that is not in clouds.yaml, and lists those that are.
    """
    try:
        return openstack.connect(
            cloud=settings.cloud,
            region_name=settings.region,
            app_name="pgstead",
            api_timeout=SECONDS,
        )
    except ConfigException as error:
        names = openstack.config.OpenStackConfig().get_cloud_names() if settings.cloud else []
        near = suggestion(settings.cloud or "", names)
        text = str(error).rstrip(".")
        raise CloudDown(f"cannot connect to the cloud: {text}{near}", hint=CREDENTIALS) from None
