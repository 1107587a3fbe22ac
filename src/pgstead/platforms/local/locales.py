"""Whether this machine has a locale, according to the libraries that PostgreSQL sorts with."""

from __future__ import annotations

import ctypes
import re
from locale import CODESET, LC_COLLATE, LC_CTYPE
from pathlib import Path

from pgstead.run import run

_LETTERS_AND_ORDER = 1 << LC_CTYPE | 1 << LC_COLLATE
"""A mask as newlocale(3) takes it."""

_ICU_LIBRARY = re.compile(r"=> (\S*/libicuuc[^/\s]*\.so\.(\d+)\S*)")


def lacks(locale: str, postgres: Path) -> tuple[str, str] | None:
    """Why PostgreSQL cannot use that locale, and what to do; None where it can."""
    if locale.startswith("icu:"):
        return _of_icu(locale.removeprefix("icu:"), postgres)
    return _of_system(locale)


def _of_system(locale: str) -> tuple[str, str] | None:
    libc = ctypes.CDLL(None, use_errno=True)
    libc.newlocale.restype = ctypes.c_void_p
    libc.newlocale.argtypes = (ctypes.c_int, ctypes.c_char_p, ctypes.c_void_p)
    made = libc.newlocale(_LETTERS_AND_ORDER, locale.encode(), None)
    if not made:
        hint = (
            f"Install the package locales, add the line `{locale} UTF-8` to /etc/locale.gen and run"
            " locale-gen; `locale -a` lists those that there are."
        )
        return "this machine does not have it", hint
    libc.nl_langinfo_l.restype = ctypes.c_char_p
    libc.nl_langinfo_l.argtypes = (ctypes.c_int, ctypes.c_void_p)
    encoding = libc.nl_langinfo_l(CODESET, made).decode()
    libc.freelocale.argtypes = (ctypes.c_void_p,)
    libc.freelocale(made)
    if encoding != "UTF-8" and locale != "C":
        return f"its encoding is {encoding}", f"Name one in UTF-8, e.g. {locale}.UTF-8."
    return None


def _of_icu(locale: str, postgres: Path) -> tuple[str, str] | None:
    """Checked with the ICU library of this PostgreSQL: before 16, initdb accepts any language."""
    found = _ICU_LIBRARY.search(run(("ldd", postgres)).stdout)
    if found is None:
        hint = "Name a locale of the system, e.g. de_DE.UTF-8."
        return f"{postgres} was built without ICU", hint
    library, version = ctypes.CDLL(found[1]), found[2]
    name = getattr(library, f"uloc_getAvailable_{version}")
    name.restype = ctypes.c_char_p
    count = getattr(library, f"uloc_countAvailable_{version}")()
    languages = {name(at).decode().partition("_")[0] for at in range(count)}
    language = re.split("[-_@]", locale)[0].lower()
    if language in languages or language in ("und", "root"):
        return None
    return f"ICU knows no language {language!r}", "Name one by its code: icu:de, icu:sv, icu:de-AT."
