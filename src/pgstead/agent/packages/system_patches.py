"""system_patches: print the packages that apt would upgrade, and whether a reboot is due.

A reboot is due if a package asks for it, or if any was installed since the system started.
"""

from __future__ import annotations

import json
import os
import re
import time

from pgstead.agent.common.process import output_or_exit

_UPGRADE = re.compile(r"^Inst ([^ :]+)\S* (?:\[(\S+)\] )?\((\S+)", re.MULTILINE)


def started() -> float:
    """A container's /proc has the boot time of the computer that runs it."""
    said = output_or_exit("systemctl", "show", "--value", "-p", "UserspaceTimestampMonotonic")
    return time.time() - time.monotonic() + int(said) / 1e6


def main() -> None:
    simulated = output_or_exit(
        "env", "LC_ALL=C", "apt-get", "--simulate", "--with-new-pkgs", "upgrade"
    )
    is_due = (
        os.path.exists("/run/reboot-required")
        or os.stat("/var/lib/dpkg/status").st_mtime > started()
    )
    packages = {name: [old, new] for name, old, new in _UPGRADE.findall(simulated)}
    print(json.dumps({"packages": packages, "reboot": is_due}))


if __name__ == "__main__":
    main()
