"""The parameters of a server that Patroni finds running."""

from types import SimpleNamespace

import pytest
from patroni.collections import CaseInsensitiveDict
from patroni.postgresql import ConfigHandler

from pgstead.agent.patroni.running_server import keep_given_parameters


def test_none_is_lost_because_patronis_session_hides_it(monkeypatch: pytest.MonkeyPatch) -> None:
    method = "load_current_server_parameters"
    monkeypatch.setattr(ConfigHandler, method, getattr(ConfigHandler, method))
    keep_given_parameters()
    given = {"listen_addresses": "10.0.0.1", "port": "5432", "cluster_name": "shop"}
    given |= {"hot_standby": "on", "tcp_keepalives_idle": "5", "statement_timeout": "1h"}
    shown = [("tcp_keepalives_idle", "0"), ("synchronous_standby_names", "ANY 1 (b)")]
    config = object.__new__(ConfigHandler)
    vars(config).update(
        _server_parameters=CaseInsensitiveDict(given),
        _postgresql=SimpleNamespace(query=lambda *_: shown, is_primary=lambda: True),
        _postgresql_conf="postgresql.conf",
    )
    config.load_current_server_parameters()
    assert dict(config._server_parameters) == {**given, "synchronous_standby_names": "ANY 1 (b)"}
