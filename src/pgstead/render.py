"""The one jinja2 environment: strict, and with filters that quote for each format.

Templates lie beside the code that uses them, scripts in `agent`. An undefined name is an error.
Whatever goes into a file passes through a quoting filter, so that no value can end its line.
"""

from __future__ import annotations

import hashlib
import json
import re
import zlib
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import cache
from importlib import resources
from pathlib import Path
from typing import TYPE_CHECKING, Any

from pgstead import agent
from pgstead.agent.common.sql import quote_setting
from pgstead.caches import private_folder, read_checked, write_checked
from pgstead.errors import SpecError

if TYPE_CHECKING:
    from jinja2 import BytecodeCache, Environment
    from jinja2.bccache import Bucket


_UNPRINTABLE = re.compile(r"[\x7f-\x9f\u2028\u2029\ufeff\ufffe\uffff]")
_SIMPLE_KEY = re.compile(r"[A-Za-z_][\w.-]*")
_YAML_WORDS = frozenset({"on", "off", "yes", "no", "y", "n", "true", "false", "null"})
_CONTROL = re.compile(r"[\x00-\x08\x0a-\x1f\x7f]")


def render(package: str, template: str, /, **values: object) -> str:
    """The text of `template`, which lies in the Python package `package`.

    Raises jinja2's `UndefinedError` for a name that was not given: a mistake in the
    program, never in a stack file.
    """
    return _environment().get_template(f"{package}:{template}").render(values)


@cache
def joined_program(name: str, *, inherits: bool = False, never: str = "") -> str:
    """As `agent.joined`, but kept in the user's cache: it parses each file that is imported."""
    folder = private_folder("programs")
    if folder is None:
        return agent.joined(name, inherits=inherits, never=never)
    sources = map(agent.text_of, ("_joining.py", "_package.py", *agent.with_imports(name)))
    digest = hashlib.sha256("\0".join(sources).encode()).digest()
    file = folder / f"{name.replace('/', '-')}-{inherits:d}{never}"
    if not (stored := read_checked(file)).startswith(digest):
        stored = digest + agent.joined(name, inherits=inherits, never=never).encode()
        write_checked(file, stored)
    return stored.removeprefix(digest).decode()


def yaml_scalar(value: object) -> str:
    """`value` as one YAML scalar on one line; texts are always quoted."""
    if isinstance(value, str):
        quoted = json.dumps(value, ensure_ascii=False)
        return _UNPRINTABLE.sub(lambda found: f"\\u{ord(found[0]):04x}", quoted)
    if value is None or isinstance(value, bool | int | float):
        return json.dumps(value)
    raise TypeError(f"no YAML scalar: {type(value).__name__}")


def yaml_block(value: Any, indent: int = 0) -> str:
    """A mapping or a list as YAML in block style, each line indented by `indent` blanks."""
    return "\n".join(" " * indent + line for line in _lines(value))


def haproxy_word(value: object) -> str:
    """`value` as one word of an HAProxy configuration line.

    Single quotes keep everything but a single quote itself (HAProxy's manual, 2.2).
    """
    text = _one_line(value, "HAProxy's configuration")
    if re.fullmatch(r"[\w@%+=:,./-]+", text):
        return text
    return "'" + text.replace("'", r"'\''") + "'"


def conf_string(value: object) -> str:
    """`value` as a quoted string of postgresql.conf."""
    return quote_setting(_one_line(value, "PostgreSQL's configuration"))


def _one_line(value: object, where: str) -> str:
    text = str(value)
    if _CONTROL.search(text):
        raise SpecError(
            f"a value for {where} holds a line break or another control character",
            hint="Write it on one line.",
        )
    return text


def _lines(value: Any) -> list[str]:
    if isinstance(value, Mapping) and value:
        return [line for key, item in value.items() for line in _entry(f"{_key(key)}:", item)]
    if isinstance(value, list | tuple) and value:
        return [line for item in value for line in _item(item)]
    return [_flat(value)]


def _entry(head: str, value: Any) -> list[str]:
    if isinstance(value, Mapping | list | tuple) and value:
        return [head, *(f"  {line}" for line in _lines(value))]
    return [f"{head} {_flat(value)}"]


def _item(value: Any) -> list[str]:
    first, *rest = _lines(value)
    return [f"- {first}", *(f"  {line}" for line in rest)]


def _flat(value: Any) -> str:
    if isinstance(value, Mapping):
        return "{}"
    if isinstance(value, list | tuple):
        return "[]"
    return yaml_scalar(value)


def _key(key: str) -> str:
    plain = _SIMPLE_KEY.fullmatch(key) and key.lower() not in _YAML_WORDS
    return key if plain else yaml_scalar(key)


@cache
def _environment() -> Environment:
    from jinja2 import Environment, FunctionLoader, StrictUndefined  # noqa: PLC0415 - start-up time

    environment = Environment(
        loader=FunctionLoader(_load),
        bytecode_cache=_compiled(),
        undefined=StrictUndefined,
        autoescape=False,  # noqa: S701 - configuration files, not HTML; see the filters
        trim_blocks=True,
        lstrip_blocks=True,
        keep_trailing_newline=True,
    )
    environment.filters |= {
        "yaml": yaml_scalar,
        "yaml_block": yaml_block,
        "haproxy": haproxy_word,
        "conf": conf_string,
    }
    return environment


def _compiled() -> BytecodeCache | None:
    """Where compiled templates are kept, if this user has a cache that nobody else can change."""
    from jinja2 import BytecodeCache, __version__  # noqa: PLC0415 - start-up time

    class Checked(BytecodeCache):
        def __init__(self, folder: Path) -> None:
            # Jinja notices a changed template, but not other options in this file.
            options = zlib.crc32(Path(__file__).read_bytes())
            self.prefix = folder / f"{__version__}-{options:x}"

        def load_bytecode(self, bucket: Bucket) -> None:
            bucket.bytecode_from_string(read_checked(Path(f"{self.prefix}-{bucket.key}")))

        def dump_bytecode(self, bucket: Bucket) -> None:
            write_checked(Path(f"{self.prefix}-{bucket.key}"), bucket.bytecode_to_string())

    with suppress(OSError):
        if folder := private_folder("templates"):
            return Checked(folder)
    return None


def _load(name: str) -> tuple[str, str | None, Callable[[], bool]]:
    package, _, template = name.partition(":")
    text = resources.files(package).joinpath(template).read_text(encoding="utf-8")
    return text, None, lambda: True
