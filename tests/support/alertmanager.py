"""A real Alertmanager on loopback, with Basic authentication, that passes all on to a webhook."""

from __future__ import annotations

import base64
import json
import subprocess
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any
from urllib.parse import quote

from pgstead.waiting import wait
from support.prometheus import program
from support.s3 import free_ports
from support.webhook import Hook, webhook

PASSWORD = "p@ss/w:rd!"
_BCRYPT_OF_PASSWORD = "$2b$04$pPbA9Q4yFEm0X4RzPQDsfO/z6SXbLdlJ/I1YVZHUzj3KmIaaZRlHq"
_ADDRESS = "127.0.0.93"


@dataclass
class Alertmanager:
    """`receiver` gets its notifications. `url` has the login."""

    folder: Path
    server: str
    receiver: Hook
    process: subprocess.Popen[bytes] | None = None

    @property
    def url(self) -> str:
        return f"http://pgstead:{quote(PASSWORD, safe='')}@{self.server}"

    def start(self) -> None:
        receiver = {"name": "hook", "webhook_configs": [{"url": self.receiver.url}]}
        route = {"receiver": "hook", "group_by": ["key"], "group_wait": "0s"}
        config = {"route": route | {"group_interval": "100ms"}, "receivers": [receiver]}
        (self.folder / "config.yml").write_text(json.dumps(config))
        users = {"basic_auth_users": {"pgstead": _BCRYPT_OF_PASSWORD}}
        (self.folder / "web.yml").write_text(json.dumps(users))
        argv = [program("prometheus-alertmanager"), f"--web.listen-address={self.server}"]
        argv += ["--cluster.listen-address=", "--storage.path=data"]
        argv += ["--config.file=config.yml", "--web.config.file=web.yml"]
        log = self.folder / "log"
        with log.open("a") as output:
            self.process = subprocess.Popen(argv, cwd=self.folder, stderr=output)

        def answers() -> bool:
            assert self.process is not None
            assert self.process.poll() is None, log.read_text()
            with suppress(OSError):
                return self.alerts() == {}
            return False

        wait(answers, deadline=60, what="Alertmanager", error=log.read_text)

    def stop(self) -> None:
        if self.process:
            self.process.terminate()
            self.process.wait(30)

    def alerts(self) -> dict[str, Any]:
        """Those that fire, by their key."""
        login = base64.b64encode(f"pgstead:{PASSWORD}".encode()).decode()
        url, headers = f"http://{self.server}/api/v2/alerts", {"Authorization": f"Basic {login}"}
        request = urllib.request.Request(url, None, headers)
        with urllib.request.urlopen(request, timeout=30) as answer:
            return {alert["labels"]["key"]: alert for alert in json.load(answer)}

    def notified(self, status: str, key: str) -> Any:
        """Wait until the receiver is told so of an alert whose key starts like that."""

        def alert() -> Any:
            notifications: list[Any] = list(self.receiver.posted)
            told = (alert for sent in notifications for alert in sent["alerts"])
            same = (alert for alert in told if alert["labels"]["key"].startswith(key))
            return next((alert for alert in same if alert["status"] == status), None)

        return wait(alert, deadline=60, what=f"{key} {status}", error=lambda: str(self.alerts()))


@contextmanager
def alertmanager(folder: Path) -> Iterator[Alertmanager]:
    folder.mkdir()
    with webhook() as receiver:
        server = Alertmanager(folder, f"{_ADDRESS}:{free_ports(1, _ADDRESS)[0]}", receiver)
        try:
            server.start()
            yield server
        finally:
            server.stop()
