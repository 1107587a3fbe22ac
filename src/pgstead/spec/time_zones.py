"""Time zones by their names, from this computer's time zone database."""

from __future__ import annotations

import re
from contextlib import suppress
from functools import cache
from pathlib import Path
from typing import Annotated

from pydantic import AfterValidator

from pgstead.spec.models import Line
from pgstead.spec.nearest import did_you_mean


@cache
def rule_of(name: str) -> str:
    """The zone's present rule as POSIX defines it for TZ, e.g. `CET-1CEST,M3.5.0,M10.5.0/3`.

    It is the last line of the zone's file (RFC 8536). Raises `ValueError` for an unknown name.
    """
    if name == "UTC":
        return "UTC0"
    import zoneinfo  # noqa: PLC0415 - start-up time

    # `localtime` is a link to this computer's zone, and would differ from one operator to the next.
    is_name = re.fullmatch(r"[A-Z][\w+-]*(/[\w+-]+)*", name)
    for folder in zoneinfo.TZPATH if is_name else ():
        with suppress(OSError):
            content = Path(folder, name).read_bytes()
            if found := re.fullmatch(rb"TZif.*\n([!-~]+)\n", content, re.DOTALL):
                return found[1].decode()
    if known := zoneinfo.available_timezones() - {"localtime"}:
        cities = {one.rpartition("/")[2]: one for one in sorted(known, reverse=True)}
        # Names that look alike are hours apart: EST and CEST, or Etc/GMT+2 and GMT+2.
        places = {one for one in known if re.match(r"(?!Etc/).*/", one) or one == name.upper()}
        like = did_you_mean(cities.get(name.title(), name), places)
        raise ValueError(f"must be the name of a time zone, such as UTC or Europe/Berlin{like}")
    raise ValueError("needs a time zone database on this computer: install the package tzdata")


def _known(name: str) -> str:
    rule_of(name)
    return name


TimeZone = Annotated[Line, AfterValidator(_known)]
