"""The AppArmor profile that libvirt would give a domain. A dry run needs no AppArmor."""

from __future__ import annotations

import re
import subprocess
from pathlib import Path
from xml.etree import ElementTree as ET

HELPER = Path("/usr/lib/libvirt/virt-aa-helper")


def allowed(domain_xml: str) -> dict[str, str]:
    """The paths that the emulator may open, each with its permissions, such as `rwk`."""
    profile = f"libvirt-{ET.fromstring(domain_xml).findtext('uuid')}"
    argv = [str(HELPER), "--dryrun", "--replace", "--uuid", profile]
    finished = subprocess.run(argv, input=domain_xml, capture_output=True, text=True, check=False)
    assert finished.returncode == 0, finished.stderr
    return dict(re.findall(r'(?m)^ *"(.+)" (\w+),$', finished.stdout + finished.stderr))
