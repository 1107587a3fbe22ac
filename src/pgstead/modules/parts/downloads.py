"""Download programs: an archive with its checksum, or a release of etcd."""

from __future__ import annotations

from dataclasses import dataclass, field

from pgstead.agent.common.urls import parse_url
from pgstead.machine import Command, Directory, File, Package, Software, path
from pgstead.modules.parts.scripts import call, folders, script

ARCHITECTURE = "%ARCHITECTURE%"
"""Stands in a URL for what `dpkg --print-architecture` says on the machine: amd64, arm64."""

ETCD_RELEASES = "https://github.com/etcd-io/etcd/releases/download"


@dataclass(frozen=True, slots=True)
class Archive:
    """An archive of programs: its URL, its SHA-256 or the URL of a list of them, and a name."""

    url: str = field(repr=False)
    checksum: str
    name: str


def etcd_release(version: str) -> Archive:
    """A release of etcd, e.g. `v3.4.15`, checked against the list that lies beside it."""
    folder = f"{ETCD_RELEASES}/{version}"
    url = f"{folder}/etcd-{version}-linux-{ARCHITECTURE}.tar.gz"
    return Archive(url, f"{folder}/SHA256SUMS", version)


def downloaded(archive: Archive, software: str, program: str) -> str:
    """Where a program of the archive lies; another archive's lies elsewhere."""
    return path(f"{_folder(archive, software)}/{program}")


def download_software(archive: Archive, software: str, programs: tuple[str, ...]) -> Software:
    """Download and check the archive, and install its programs, the first one last."""
    folder, url = _folder(archive, software), parse_url(archive.url)
    address = url.without_login if url.login else archive.url
    command = call("download", address, archive.checksum, path(folder), *programs)
    files = [script("packages/download.sh.j2")]
    if url.login:
        # curl reads this file by itself, and sends that header to no other host.
        header = f'header = "Authorization: {url.basic_authorization}"\n'
        files.append(File(f"/opt/{software}/.curlrc", header, mode=0o600, secret=True))
        command = ("/usr/bin/env", f"CURL_HOME={path(f'/opt/{software}')}", *command)
    first = f"{folder}/{programs[0]}"
    trial = (path(first), "--version")
    return Software(
        packages=(Package("ca-certificates"), Package("curl")),
        directories=(*folders(), Directory(f"/opt/{software}", mode=0o755)),
        files=tuple(files),
        setup=(Command(f"download-{software}", command, creates=first, trial=trial),),
    )


def _folder(archive: Archive, software: str) -> str:
    return f"/opt/{software}/{archive.name}"
