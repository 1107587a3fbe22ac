"""What apt on this computer is told, to choose packages for a host."""

from __future__ import annotations

import io
import tarfile
from pathlib import Path

from pgstead.platforms.hosts import offline_packages

URIS = """\
'http://deb.example.org/pool/main/l/llvm/libllvm14_14.0.6-12_amd64.deb' \
libllvm14_1%3a14.0.6-12_amd64.deb 21786788 SHA256:00
'http://deb.example.org/pool/main/h/haproxy/haproxy_2.6.12-1_amd64.deb' \
haproxy_2.6.12-1_amd64.deb 2046552 SHA256:11
"""


def test_the_files_that_apt_would_download() -> None:
    names = ["libllvm14_1%3a14.0.6-12_amd64.deb", "haproxy_2.6.12-1_amd64.deb"]
    assert offline_packages._URI.findall(URIS) == names


def test_sources_are_checked_with_the_hosts_keys(tmp_path: Path) -> None:
    folder = tmp_path / "etc/apt/sources.list.d"
    folder.mkdir(parents=True)
    (tmp_path / "etc/apt/sources.list").write_text(
        "deb [arch=amd64 signed-by=/etc/apt/keyrings/a.gpg] http://deb.example.org a main\n"
    )
    (folder / "b.sources").write_text("URIs: http://b\nSigned-By: /usr/share/keyrings/b.gpg\n")
    offline_packages._move_keyrings(tmp_path)
    one = (tmp_path / "etc/apt/sources.list").read_text()
    assert f"signed-by={tmp_path}/etc/apt/keyrings/a.gpg]" in one
    other = (folder / "b.sources").read_text()
    assert f"Signed-By: {tmp_path}/usr/share/keyrings/b.gpg\n" in other


def test_a_host_cannot_write_elsewhere(tmp_path: Path) -> None:
    packed = io.BytesIO()
    with tarfile.open(fileobj=packed, mode="w:gz") as archive:
        for name in ("etc/apt/sources.list", "../outside", "/etc/absolute"):
            archive.addfile(tarfile.TarInfo(name))
        link = tarfile.TarInfo("link")
        link.type, link.linkname = tarfile.SYMTYPE, "/etc"
        archive.addfile(link)
    root = tmp_path / "root"
    offline_packages._unpack(packed.getvalue(), root)
    found = sorted(str(one.relative_to(tmp_path)) for one in tmp_path.rglob("*") if one.is_file())
    assert found == ["root/etc/absolute", "root/etc/apt/sources.list"]


def test_every_key_of_a_source_is_the_hosts_and_a_key_in_it_stays(tmp_path: Path) -> None:
    (tmp_path / "etc/apt/sources.list.d").mkdir(parents=True)
    line, stanzas = tmp_path / "etc/apt/sources.list", tmp_path / "etc/apt/sources.list.d/b.sources"
    inline = "Signed-By:\n -----BEGIN PGP PUBLIC KEY BLOCK-----\n .\n /abc=\n"
    line.write_text("deb [signed-by=/a.gpg,/opt/b.asc] http://a /\n")
    stanzas.write_text(f"signed-by: /a.gpg\n /opt/b.asc\nSuites: /\n\n{inline}")
    offline_packages._move_keyrings(tmp_path)
    keys = (f"{tmp_path}/a.gpg", f"{tmp_path}/opt/b.asc")
    assert line.read_text() == f"deb [signed-by={','.join(keys)}] http://a /\n"
    assert stanzas.read_text() == f"signed-by: {keys[0]}\n {keys[1]}\nSuites: /\n\n{inline}"


def test_a_list_of_mirrors_has_the_same_path_in_every_run(tmp_path: Path) -> None:
    named = set()
    for root in (tmp_path / "first", tmp_path / "second"):
        (root / "etc/apt/mirrors").mkdir(parents=True)
        (root / "etc/apt/mirrors/debian.list").write_text("https://deb.example.org/debian\n")
        sources = root / "etc/apt/sources.list"
        sources.write_text("deb mirror+file:///etc/apt/mirrors/debian.list stable main\n")
        offline_packages._move_mirror_lists(root, tmp_path / "mirrors")
        named.add(sources.read_text().split()[1].removeprefix("mirror+file:"))
    (path,) = named
    assert Path(path).read_text() == "https://deb.example.org/debian\n"
