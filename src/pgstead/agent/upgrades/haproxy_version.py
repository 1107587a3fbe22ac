"""haproxy_version SOCKET: print the version of the running HAProxy.

Its statistics page does not show it: `stats hide-version`.
"""

import socket
import sys


def main(path: str) -> None:
    with socket.socket(socket.AF_UNIX) as haproxy:
        haproxy.settimeout(3)
        haproxy.connect(path)
        haproxy.sendall(b"show info\n")
        for line in haproxy.makefile():
            if line.startswith("Version: "):
                print("haproxy", line.split()[1])


if __name__ == "__main__":
    main(sys.argv[1])
