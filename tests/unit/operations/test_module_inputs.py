"""Values that only a machine would find wrong: errors if they cannot work, else warnings."""

from __future__ import annotations

from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import pytest
import yaml

from pgstead.certificates import CertificateRequest, issue, make_authority
from pgstead.cli import stack_file
from pgstead.engine.resource import Recorded
from pgstead.errors import SpecError
from pgstead.operations.planning.validate import validate
from pgstead.operations.session import Machines, open_session

CA = make_authority("own", "test")
OWN, OTHER = (
    issue(CertificateRequest("a", "own", "a", "test", (ip,)), CA, now=datetime.now(UTC))
    for ip in ("10.0.0.1", "10.0.0.2")
)
LIBVIRT = {"kind": "libvirt", "image": "debian-13"}
HOSTS = {"kind": "hosts", "hosts": {f"db{n}": f"10.0.0.{n}" for n in (1, 2, 3)}}
FORWARD = {"domain": "fd00::5", "shared_key": "shared", "ca_cert": CA.certificate}
MODULES = {
    "etcd": {
        "source": "etcd-server",
        "cluster": {"initial_members": [{"name": "a", "ip": "10.0.0.1"}]},
        "tls": {
            "ca_cert": CA.certificate,
            "server_cert": OWN.certificate + CA.certificate,
            "server_key": OWN.key,
        },
        "fluentbit": {"enabled": True, "forward": FORWARD},
    },
    "patroni": {
        "source": "patroni-server",
        "postgres": {
            "ca_certificate": CA.certificate,
            "server_certificate": OWN.certificate,
            "server_key": OWN.key,
            "superuser_password": "of-the-superuser",
            "replicator_password": "of-the-replicator",
        },
        "patroni": {"scope": "a", "client_certificate": OTHER.certificate, "client_key": OTHER.key},
        "etcd": {"endpoints": ["10.0.0.9:2379"], "ca_cert": CA.certificate},
    },
    "balancer": {
        "source": "postgres-load-balancer",
        "ca": {"key": CA.key, "certificate": CA.certificate},
        "haproxy": {"members": [{"name": "b", "ip": "10.0.0.2"}]},
        "fluentd": {"enabled": True, "forward": FORWARD},
    },
}


def written(folder: Path, platform: object, **content: object) -> Path:
    file = folder / "stack.yaml"
    file.write_text(yaml.safe_dump({"name": "shop", "platform": platform, **content}))
    return file


def changed(folder: Path, kind: str, values: dict[str, Any], platform: object = LIBVIRT) -> Path:
    module = {**yaml.safe_load(yaml.safe_dump(MODULES[kind])), "name": "a", "ip": "10.0.0.1"}
    for key, value in values.items():
        *above, last = key.split(".")
        section = module
        for name in above:
            section = section.setdefault(name, {})
        section[last] = value
    return written(folder, platform, modules={"a": module})


def placed(file: Path) -> list[str]:
    """The warnings with a file and a line, without these."""
    return [one.split(": ", 1)[1] for one in validate(file).warnings if "stack.yaml:" in one]


@pytest.mark.parametrize("kind", MODULES)
def test_good_values_pass(tmp_path: Path, kind: str) -> None:
    assert placed(changed(tmp_path, kind, {"data_size": 100_000} if kind == "etcd" else {})) == []


REFUSED = [
    ("etcd", "tls.server_key", OTHER.key, "does not belong to its certificate"),
    ("etcd", "tls.server_key", "server.key", "must be a private key in PEM; write ${file:"),
    ("etcd", "tls.ca_cert", OTHER.key, "must be a certificate in PEM; write ${file:"),
    ("etcd", "fluentbit.forward.ca_cert", "ca.crt", "must be a certificate in PEM"),
    ("etcd", "fluentbit.forward.domain", "10.0.0.5:24224", "must be only a name or an address"),
    ("etcd", "os_size", 50 * 2**30, "must be in GiB, not in bytes: write 50 "),
    ("patroni", "data_size", 10**10, "must be in GiB, not in bytes: write 10 "),
    ("patroni", "postgres.server_key", OTHER.key, "does not belong to its certificate"),
    ("patroni", "patroni.client_key", OWN.key, "does not belong to its certificate"),
    ("patroni", "etcd.ca_cert", "ca.crt", "must be a certificate in PEM"),
    ("balancer", "fluentd.forward.domain", "[fd00::5]:24224", "must be only a name or an address"),
]


@pytest.mark.parametrize(("kind", "key", "value", "words"), REFUSED, ids=[c[1] for c in REFUSED])
def test_what_cannot_work_is_refused(
    tmp_path: Path, kind: str, key: str, value: object, words: str
) -> None:
    with pytest.raises(SpecError, match=r"stack\.yaml:\d+: ") as refused:
        validate(changed(tmp_path, kind, {key: value}))
    assert f"modules.a.{key}: {words}" in refused.value.message
    assert not any(pair.key.splitlines()[1] in refused.value.message for pair in (OWN, OTHER))


def test_a_wrong_log_server_does_not_block_a_machine_that_exists(tmp_path: Path) -> None:
    file = changed(tmp_path, "etcd", {"fluentbit.forward.domain": "10.0.0.5:24224"})
    with open_session(file, command="up", machines=Machines.UNASKED) as session:
        session.state.record(Recorded("machine.a", "machine", {}))
    (warning,) = placed(file)
    assert "give the port as `port`" in warning


def test_a_certificate_without_the_address_gets_a_warning(tmp_path: Path) -> None:
    other = {"postgres.server_certificate": OTHER.certificate, "postgres.server_key": OTHER.key}
    (warning,) = placed(changed(tmp_path, "patroni", other))
    assert "server_certificate: is not valid for the machine's address 10.0.0.1" in warning
    assert placed(changed(tmp_path, "patroni", {**other, "ip": None})) == [], "it is not known yet"


def test_pem_that_only_openssl_reads_gets_a_warning(tmp_path: Path) -> None:
    trusted = CA.certificate.replace(" CERTIFICATE", " TRUSTED CERTIFICATE")
    (warning,) = placed(changed(tmp_path, "patroni", {"etcd.ca_cert": trusted}))
    assert "cannot read this certificate" in warning


def test_values_that_may_not_be_used_are_not_refused(tmp_path: Path) -> None:
    wrong = {"fluentbit.forward.ca_cert": "none"}
    assert placed(changed(tmp_path, "etcd", {**wrong, "fluentbit.enabled": False})) == []
    store = {"key_prefix": "/a/", "endpoints": ["10.0.0.9:2379"], "ca_certificate": CA.certificate}
    fetched = {**wrong, "fluentbit.etcd": {**store, "enabled": True}}
    assert len(placed(changed(tmp_path, "etcd", fetched))) == 1
    assert placed(changed(tmp_path, "etcd", {"os_size": 2**35, "host": "db1"}, HOSTS)) == []


@pytest.mark.parametrize(
    ("settings", "warned"),
    [
        ({"postgresql_mirror": {"url": "https://mirror.example.org"}}, "distribution"),
        ({"packages": "push"}, "postgresql"),
    ],
)
@pytest.mark.parametrize("source", ["distribution", "postgresql"])
def test_a_package_source_that_does_not_fit_the_platform_gets_a_warning(
    tmp_path: Path, settings: dict[str, Any], warned: str, source: str
) -> None:
    cluster = {"postgres": {"version": 17, "package_source": source, "locale": "de_DE.UTF-8"}}
    found = placed(written(tmp_path, HOSTS | settings, cluster=cluster))
    keys = [f"platform.{key}" for key in settings if source == warned]
    assert [one.partition(":")[0] for one in found] == keys


def test_one_machine_is_counted_as_one(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    stack_file.validate(changed(tmp_path, "etcd", {}))
    assert capsys.readouterr().out.split()[-2:] == ["1", "machine"]
