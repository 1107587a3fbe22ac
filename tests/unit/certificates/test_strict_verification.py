"""A user's CA works for a Patroni that verifies strictly, or no cluster is created with it."""

from __future__ import annotations

import json
import subprocess
from datetime import UTC, datetime
from pathlib import Path
from unittest.mock import patch

import pytest

from pgstead.certificates import Authority, CertificateRequest, issue
from pgstead.engine.plan import Plan
from pgstead.engine.secrets.authorities import Authorities
from pgstead.engine.secrets.extraction import blocks
from pgstead.errors import SpecError
from pgstead.machine import OnChange
from pgstead.modules.base import Facts
from pgstead.operations.lifecycle.up import up
from pgstead.operations.planning import plan as planning
from pgstead.operations.session import open_session
from pgstead.platforms.memory import VERSIONS, MemoryPlatform
from support.asking import ASKING

pytestmark = pytest.mark.slow

CA, USAGE = "basicConstraints=critical,CA:TRUE", "keyUsage=critical,keyCertSign"
NO_IDENTIFIERS = ("subjectKeyIdentifier=none", "authorityKeyIdentifier=none")
ECDSA = ("ec", "-pkeyopt", "ec_paramgen_curve:P-256")
TLS = "/etc/patroni/tls"


@pytest.fixture(autouse=True)
def in_own_folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.chdir(tmp_path)


def authority(
    *extensions: str, name: str = "own", key: tuple[str, ...] = ECDSA, issuer: str = ""
) -> Authority:
    """One that `openssl req -x509` makes, with no extensions from the system's configuration."""
    argv = ["openssl", "req", "-x509", "-config", "/dev/null", "-nodes", "-days", "3650"]
    argv += ["-subj", f"/CN={name}", "-keyout", f"{name}.key", "-out", f"{name}.crt"]
    argv += ["-CA", f"{issuer}.crt", "-CAkey", f"{issuer}.key"] if issuer else []
    argv += [word for extension in extensions for word in ("-addext", extension)]
    subprocess.run([*argv, "-newkey", *key], check=True, capture_output=True)
    return Authority(Path(f"{name}.crt").read_text(), Path(f"{name}.key").read_text())


def stack_with(ca: Authority) -> Path:
    cluster = {"postgres": {"members": 2}, "etcd": {"members": 1}}
    tree = {"name": "shop", "platform": {"kind": "memory"}, "cluster": cluster}
    tree["certificate_authorities"] = {"shop": {"key": ca.key, "certificate": ca.certificate}}
    Path("stack.yaml").write_text(json.dumps(tree))
    return Path("stack.yaml").resolve()


def planned(file: Path) -> tuple[Plan, dict[str, str]]:
    """The plan, and a member's certificates by the names of their files."""
    with open_session(file) as session:
        plan, files = planning.make(session), session.machine("postgres-1").software.files
    return plan, {each.path.removeprefix(f"{TLS}/"): each.content for each in files}


def passes_strictly(certificate: str, trusted: str) -> bool:
    Path("trusted.pem").write_text(trusted)
    argv = ["openssl", "verify", "-x509_strict", "-CAfile", "trusted.pem"]
    done = subprocess.run(argv, input=certificate, capture_output=True, text=True, check=False)
    return done.returncode == 0


@pytest.mark.parametrize(
    ("extensions", "key"),
    [
        ((CA,), ("rsa:2048",)),
        (("basicConstraints=CA:TRUE", USAGE), ECDSA),
        ((CA, USAGE, *NO_IDENTIFIERS), ("ed25519",)),
    ],
    ids=["no key usage", "constraints not critical", "no key identifier"],
)
def test_members_get_an_equivalent_of_a_ca_that_strict_verification_rejects(
    extensions: tuple[str, ...], key: tuple[str, ...]
) -> None:
    own = authority(*extensions, key=key)
    files = planned(stack_with(own))[1]
    assert not passes_strictly(files["server.crt"], own.certificate)
    assert passes_strictly(files["server.crt"], files["ca.crt"])
    assert files["roles-ca.crt"] == own.certificate
    assert planned(stack_with(own))[1]["ca.crt"] == files["ca.crt"], "also after a lost state"


def test_a_good_ca_is_installed_as_it_is() -> None:
    own = authority(CA, USAGE)
    assert next(blocks(planned(stack_with(own))[1]["ca.crt"])) == own.certificate


def test_an_intermediate_ca_works_with_its_root_and_is_refused_without() -> None:
    root, own = authority(CA, name="root"), authority(CA, issuer="root")
    with pytest.raises(SpecError, match="OpenSSL rejects the server certificate of postgres-1"):
        planned(stack_with(own))
    files = planned(stack_with(Authority(own.certificate + root.certificate, own.key)))[1]
    assert passes_strictly(files["server.crt"], files["ca.crt"])


def test_a_ca_that_may_not_sign_is_refused_with_the_command_for_one_that_may() -> None:
    with pytest.raises(SpecError, match="rejects the server certificate") as refused:
        planned(stack_with(authority(CA, "keyUsage=critical,digitalSignature")))
    subprocess.run(str(refused.value.hint).split("`")[1].split(), check=True, capture_output=True)
    good = Authority(Path("ca.crt").read_text(), Path("ca.key").read_text())
    assert passes_strictly(planned(stack_with(good))[1]["server.crt"], good.certificate)


@pytest.mark.parametrize("faulty", ["server", "client"])
def test_given_certificates_that_strict_verification_rejects_are_refused(faulty: str) -> None:
    plain, good = authority(CA), authority(CA, USAGE, name="good")
    request = CertificateRequest("given", "own", "given", "test", client=True)
    server, client = (
        issue(request, plain if kind == faulty else good, now=datetime.now(UTC))
        for kind in ("server", "client")
    )
    postgres = {"server_certificate": server.certificate, "server_key": server.key}
    member = {
        "source": "patroni-server",
        "name": "postgres-1",
        "postgres": {
            **postgres,
            "ca_certificate": plain.certificate + good.certificate,
            "superuser_password": "of-the-superuser",
            "replicator_password": "of-the-replicator",
        },
        "patroni": {
            "scope": "shop",
            "client_certificate": client.certificate,
            "client_key": client.key,
        },
        "etcd": {"endpoints": ["127.9.0.1:2379"], "ca_cert": good.certificate},
    }
    tree = {"name": "shop", "platform": {"kind": "memory"}, "modules": {"postgres-1": member}}
    Path("stack.yaml").write_text(json.dumps(tree))
    assert planned(Path("stack.yaml").resolve())[0].pending, "an older Python takes them"
    strict = Facts("memory", VERSIONS, verifies_strictly=lambda: True)
    with (
        patch.object(MemoryPlatform, "resolve", lambda _: strict),
        pytest.raises(SpecError, match=f"3.13 or newer rejects the {faulty} .* key usage"),
    ):
        planned(Path("stack.yaml").resolve())


def test_a_running_stack_is_repaired_by_a_reload_that_outlasts_the_key() -> None:
    file = stack_with(authority(CA))
    with (
        patch.object(Authorities, "_for_strict_verifiers", lambda _, given, __: given),
        patch.object(planning, "_check_certificates"),
    ):
        up(file, ASKING)
    plan, files = planned(file)
    assert {change.address: dict(change.changed) for change in plan.pending} == {
        f"machine.postgres-{number}": {f"file:{TLS}/ca.crt": OnChange.RELOAD} for number in (1, 2)
    }
    up(file, ASKING)
    stack_with(authority(CA, name="next"))
    for _ in range(2):  # the new one is trusted, and then it signs
        files = planned(file)[1]
        assert passes_strictly(files["server.crt"], files["ca.crt"])
        up(file, ASKING)
