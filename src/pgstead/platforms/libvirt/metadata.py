"""The metadata in a domain: which stack it belongs to, and what it was made from."""

from __future__ import annotations

import json
import secrets
from collections.abc import Mapping
from typing import Any
from xml.etree.ElementTree import Element
from xml.sax.saxutils import escape

import libvirt

from pgstead.platforms.libvirt.domain_xml import parsed

URI = "urn:pgstead:machine:1"
BOOT_URI = "urn:pgstead:boot:1"
BOOT_KEY = "pgsteadboot"
LABEL_URI = "urn:pgstead:label:1"
LABEL_KEY = "pgsteadlabel"


def of_domain(domain: Any, uri: str = URI) -> dict[str, Any]:
    """The metadata of a domain; empty for one that is not pgstead's."""
    try:
        text = domain.metadata(
            libvirt.VIR_DOMAIN_METADATA_ELEMENT, uri, libvirt.VIR_DOMAIN_AFFECT_CONFIG
        )
    except libvirt.libvirtError:
        return {}
    return _values(parsed(text).text)


def label_of(domain: Any) -> str:
    """What `set_label` wrote; empty if nothing."""
    return str(of_domain(domain, LABEL_URI).get("label", ""))


def set_label(domain: Any, text: str) -> None:
    """Write a text into the domain's definition. Raises `libvirt.libvirtError`."""
    domain.setMetadata(
        libvirt.VIR_DOMAIN_METADATA_ELEMENT,
        f"<label>{escaped({'label': text})}</label>",
        LABEL_KEY,
        LABEL_URI,
        libvirt.VIR_DOMAIN_AFFECT_CONFIG,
    )


def of_tree(tree: Element) -> dict[str, Any]:
    """The metadata in a domain's XML; empty for a domain that is not pgstead's."""
    found = tree.find(f"metadata/{{{URI}}}machine")
    return {} if found is None else _values(found.text)


def mark_of_boot(domain: Any) -> str:
    """A mark on a running domain, which ends with it; whoever asks first creates it.

    It is only in the description of the running domain. That survives a restart of libvirt's
    daemon, but neither the end of the domain nor that of its host. Raises
    `libvirt.libvirtError`, also for a domain that does not run.
    """
    if not _boot(domain):
        domain.setMetadata(
            libvirt.VIR_DOMAIN_METADATA_ELEMENT,
            f"<boot>{secrets.token_hex(4)}</boot>",
            BOOT_KEY,
            BOOT_URI,
            libvirt.VIR_DOMAIN_AFFECT_LIVE,
        )
    return _boot(domain)


def _boot(domain: Any) -> str:
    try:
        text = domain.metadata(
            libvirt.VIR_DOMAIN_METADATA_ELEMENT, BOOT_URI, libvirt.VIR_DOMAIN_AFFECT_LIVE
        )
    except libvirt.libvirtError as error:
        if error.get_error_code() == libvirt.VIR_ERR_NO_DOMAIN_METADATA:
            return ""
        raise
    return parsed(text).text or ""


def escaped(values: Mapping[str, Any]) -> str:
    """The values as text in XML."""
    return escape(json.dumps(dict(values), sort_keys=True))


def _values(text: str | None) -> dict[str, Any]:
    try:
        found = json.loads(text or "{}")
    except ValueError:
        return {}
    return dict(found) if isinstance(found, dict) else {}
