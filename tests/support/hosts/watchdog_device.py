"""watchdog_device.py PIPE: a watchdog for Patroni's driver `testing`, which runs on a host.

It resets nothing. It prints `armed`, `disarmed`, `fed SECONDS` with the time since the last feed,
and `late` where a real one would reset the machine.
"""

import os
import re
import select
import sys
import time


def record(event: str) -> None:
    os.write(1, f"{event}\n".encode())


def watch(pipe: str) -> None:
    device = os.open(pipe, os.O_RDWR)  # so that it stays open when Patroni is killed
    timeout, fed_at = 60, None
    while True:
        left = None if fed_at is None else max(0, fed_at + timeout - time.monotonic())
        if not select.select([device], [], [], left)[0]:
            record("late")
            fed_at = None
            continue
        for command in re.finditer(rb"Ctimeout=(\d+)\n|.", os.read(device, 4096)):
            now, timeout = time.monotonic(), int(command[1] or timeout)
            if command[0] == b"V":
                record("disarmed")
                fed_at = None
            else:
                record("armed" if fed_at is None else f"fed {now - fed_at:.1f}")
                fed_at = now


if __name__ == "__main__":
    watch(sys.argv[1])
