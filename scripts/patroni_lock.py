"""Reads a pylock.toml, and prints it for pip with only the files that machines can use.

The result is an argument of the command that installs Patroni, so it has to be short.
"""

from __future__ import annotations

import re
import sys
import tomllib

USABLE = re.compile(r"-none-any\.whl$|-(abi3|cp3\d+)-manylinux.*(x86_64|aarch64|ppc64le)\.whl$")


def main() -> None:
    for package in tomllib.loads(sys.stdin.read())["packages"]:
        if "win32" in package.get("marker", ""):
            continue
        wheels = [wheel for wheel in package.get("wheels", ()) if USABLE.search(wheel["url"])]
        is_pure = any(wheel["url"].endswith("-any.whl") for wheel in wheels)
        files = wheels if is_pure or "sdist" not in package else [*wheels, package["sdist"]]
        hashes = (f"--hash=sha256:{file['hashes']['sha256']}" for file in files)
        print(f"{package['name']}=={package['version']}", *hashes)


if __name__ == "__main__":
    main()
