"""The base of every model of a stack file, and the types of their fields."""

from __future__ import annotations

import ipaddress
import re
from collections.abc import Callable, Iterator, Sequence
from contextvars import ContextVar
from functools import cache
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any, get_args

from pydantic import (
    AfterValidator,
    BaseModel,
    BeforeValidator,
    ConfigDict,
    Field,
    SecretStr,
    ValidationInfo,
    WithJsonSchema,
    model_validator,
)

from pgstead import passwords
from pgstead.spec.source import TreePath
from pgstead.spec.texts_as_numbers import Expected, converted, expected

if TYPE_CHECKING:
    from pydantic import GetJsonSchemaHandler
    from pydantic.json_schema import JsonSchemaValue  # start-up time
    from pydantic_core import CoreSchema

_NAME_BYTES = 63
"""PostgreSQL's NAMEDATALEN without its end."""

_LABEL = r"[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?"
_DNS_NAME = re.compile(rf"(\*\.)?{_LABEL}(\.{_LABEL})*\.?", re.IGNORECASE)
_LOCALE = re.compile(
    r"(?P<icu>icu:[A-Za-z0-9]+([-_@=;][A-Za-z0-9]+)*)"
    r"|(?P<language>C|[a-z]{2,3}(_[A-Z]{2})?)\.(?i:utf-?8)(?P<modifier>@[a-z]+)?"
)
_DURATION = re.compile(r"[1-9][0-9]{0,8}(us|ms|s|m|h|d)")
_NO_TIME = re.compile(r"0+(us|ms|s|m|h|d)?")
_UNIT = "must have a unit (us, ms, s, m, h or d), e.g. 300ms"


class Model(BaseModel):
    """A frozen mapping that refuses unknown keys and converts nothing silently.

    Lists become tuples, so that fields are declared as `tuple[X, ...]`, never as `list[X]`. Choices
    are `Literal`, since an enum would accept only its own instances. A field with a
    `default_factory` is a section: written without a body, it has its defaults. The one conversion:
    a text that is a number or a boolean is accepted as one where text is not allowed, and a number
    as text where only text is.
    """

    model_config = ConfigDict(
        extra="forbid", frozen=True, strict=True, defer_build=True, hide_input_in_errors=True
    )

    @classmethod
    def model_rebuild(cls, **options: Any) -> bool | None:
        """Build the models within first: pydantic then reuses them wherever they occur."""
        for field in cls.model_fields.values():
            for inner in _models_in(field.annotation):
                if not inner.__pydantic_complete__:
                    inner.model_rebuild()
        return super().model_rebuild(**options)

    @model_validator(mode="before")
    @classmethod
    def _plain(cls, data: Any, info: ValidationInfo) -> Any:
        if not isinstance(data, dict):
            return data
        wanted, outside = _expected(cls), (info.context or {}).get("outside", {})
        return {
            key: converted(_tuples(value), wanted[key], outside)
            if key in wanted
            else _tuples(value)
            for key, value in data.items()
            if value is not None or not cls._is_section(key)
        }

    @classmethod
    def __get_pydantic_json_schema__(
        cls, core_schema: CoreSchema, handler: GetJsonSchemaHandler
    ) -> JsonSchemaValue:
        """The schema of what is taken: a section may be empty."""
        made = handler(core_schema)
        properties = handler.resolve_ref_schema(made).get("properties", {})
        for key, value in properties.items():
            if cls._is_section(key):
                words = {
                    word: value.pop(word) for word in ("title", "description") if word in value
                }
                properties[key] = {**words, "anyOf": [value, {"type": "null"}]}
        return made

    @classmethod
    def _is_section(cls, key: Any) -> bool:
        """Whether a key without a value means the defaults."""
        field = cls.model_fields.get(key)
        return field is not None and field.default_factory is not None


def _models_in(annotation: Any) -> Iterator[type[Model]]:
    if isinstance(annotation, type) and issubclass(annotation, Model):
        yield annotation
    for argument in get_args(annotation):
        yield from _models_in(argument)


@cache
def _expected(model: type[Model]) -> dict[str, Expected]:
    return {name: expected(field.annotation) for name, field in model.model_fields.items()}


def _tuples(value: Any) -> Any:
    if isinstance(value, list):
        return tuple(_tuples(item) for item in value)
    if isinstance(value, dict):
        return {key: _tuples(item) for key, item in value.items()}
    return value


def same_as(model: type[Model], name: str, **limits: Any) -> Any:
    """A field with the default and the description of that model's field, but its own `limits`."""
    field = model.model_fields[name]
    default: dict[str, Any] = {"default": field.default, "default_factory": field.default_factory}
    return Field(**default, description=field.description, **limits)


class Problems(ValueError):
    """What a model's own rules found: the path of each field below the model, and the words."""

    def __init__(self, found: Sequence[tuple[TreePath, str]]) -> None:
        super().__init__("; ".join(words for _, words in found))
        self.found = tuple(found)


RESOLVED = ContextVar("RESOLVED", default=False)
"""Whether the references in what is being checked were replaced: a `${` is plain text then."""


def _is_template(value: Any) -> bool:
    """Whether a text still waits for `interpolate`; its content is checked after that."""
    return isinstance(value, str) and "${" in value and not RESOLVED.get()


def matching(pattern: str, words: str) -> AfterValidator:
    """A rule that the whole text matches; unlike `Field(pattern=...)`, it refuses with `words`."""

    def check(value: str) -> str:
        if not re.fullmatch(pattern, value):
            raise ValueError(words)
        return value

    return AfterValidator(check)


def checked_by(check: Callable[[Any], object]) -> AfterValidator:
    """A rule that `check` raises no `ValueError`; the value stays as it was written."""

    def checked(value: Any) -> Any:
        check(value)
        return value

    return AfterValidator(checked)


def normalized_by(parse: Callable[[str], object], words: str) -> AfterValidator:
    """A rule that gives a text the spelling of its parsed value, or refuses it with `words`."""

    def normalized(value: str) -> str:
        try:
            return str(parse(value))
        except ValueError:
            raise ValueError(words) from None

    return AfterValidator(normalized)


def _secret(value: Any) -> Any:
    return SecretStr(value) if isinstance(value, str) else value


def _password(check: Callable[[str], None]) -> AfterValidator:
    return checked_by(lambda secret: check(secret.get_secret_value()))


def _version_text(value: str) -> str:
    if not _is_template(value) and not re.fullmatch(r"[0-9]+(\.[0-9]+)*", value):
        raise ValueError("must be a version number, e.g. 15")
    return value


def duration(value: str) -> str:
    """A `Duration` as it is; raises `ValueError` for what is none."""
    if _NO_TIME.fullmatch(value):
        raise ValueError("must be more than 0")
    if re.fullmatch(r"[0-9.]+", value):
        raise ValueError(_UNIT)
    if not _is_template(value) and not _DURATION.fullmatch(value):
        raise ValueError("must be a number with a unit (us, ms, s, m, h or d), e.g. 300ms")
    return value


def _needs_unit(value: Any) -> Any:
    if isinstance(value, int | float) and not isinstance(value, bool):
        raise ValueError(_UNIT)  # noqa: TRY004 - pydantic takes ValueError only
    return value


def _network(value: str) -> str:
    if not _is_template(value):
        try:
            ipaddress.ip_network(value)
        except ValueError:
            raise ValueError("must be a network such as 10.20.0.0/16") from None
    return value


def _virtual_ip(value: str) -> str:
    if _is_template(value):
        return value
    try:
        found = ipaddress.ip_interface(value)
    except ValueError:
        words = "must be an IPv4 address such as 10.0.0.100 or 10.0.0.100/24, or one of IPv6"
        raise ValueError(words) from None
    ip, network = found.ip, found.network
    ends = (network.network_address, network.broadcast_address)
    is_end = network.num_addresses > 2 and ip in ends  # noqa: PLR2004 - two are no ends (RFC 3021)
    if is_end or ip.is_loopback or ip.is_multicast or ip.is_unspecified:
        raise ValueError(f"{value} is not an address that a machine can have in a network")
    _, slash, length = value.partition("/")
    return f"{ip}{slash}{length}"


def _line(value: str) -> str:
    if re.search(r"[\x00-\x1f\x7f]", value):
        raise ValueError("must be one line, without control characters")
    return value


def one_or_many(value: Any) -> Any:
    """A single text where a list may stand."""
    return (value,) if isinstance(value, str) else value


def _postgres_name(value: str) -> str:
    size = len(value.encode())
    if not _is_template(value) and not 1 <= size <= _NAME_BYTES:
        raise ValueError(
            f"must have 1 to {_NAME_BYTES} bytes, and has {size}: PostgreSQL would cut it off"
            if size
            else "must not be empty"
        )
    return _line(value)


def _locale(value: str) -> str:
    found = _LOCALE.fullmatch(value)
    if _is_template(value) or (found and found["icu"]):
        return value
    if value in ("C", "POSIX"):
        return "C"
    if found is None:
        raise ValueError("must be a locale in UTF-8, e.g. de_DE.UTF-8, or ICU's, e.g. icu:de")
    return f"{found['language']}.UTF-8{found['modifier'] or ''}"


def is_address(value: str) -> bool:
    """Whether a text is an IPv4 or IPv6 address."""
    try:
        ipaddress.ip_address(value)
    except ValueError:
        return False
    return True


def _host(value: str) -> str:
    if not (_is_template(value) or _DNS_NAME.fullmatch(value) or is_address(value)):
        raise ValueError("must be a DNS name or an IP address")
    return value


def _location(value: Any, info: ValidationInfo) -> Any:
    if not isinstance(value, str) or not value:
        return value
    folder = (info.context or {}).get("folder", Path())
    try:
        return Path(folder) / Path(value).expanduser()
    except RuntimeError:
        raise ValueError("names the home folder of a user who does not exist") from None


def _image(value: Any, info: ValidationInfo) -> Any:
    begins = isinstance(value, str) and value.startswith(("./", "../", "~"))
    return str(_location(value, info)) if begins else value


Text = str
"""Plain text; secrets are refused."""

Secret = Annotated[
    SecretStr,
    BeforeValidator(_secret),
    WithJsonSchema({"type": "string", "format": "password", "writeOnly": True}),
]
"""Text that is never shown; plain text is accepted as well."""

AnyPassword = Annotated[Secret, _password(passwords.check_any)]
"""The password of a role of PostgreSQL."""

RolePassword = Annotated[Secret, _password(passwords.check)]
"""That of a role that pgstead itself may log in as."""

OwnPassword = Annotated[Secret, _password(passwords.check_own)]
"""That of a role that the servers themselves log in as."""

PoolerPassword = Annotated[Secret, _password(passwords.check_pooler)]
"""That of the role that a connection pooler logs in as."""

Version = Annotated[
    str,
    AfterValidator(_version_text),
    WithJsonSchema({"type": ["string", "number"]}),
]
"""A version number, e.g. `15` or `15.10`."""

Duration = Annotated[
    str,
    BeforeValidator(_needs_unit),
    AfterValidator(duration),
    WithJsonSchema({"type": "string", "pattern": "^[1-9][0-9]{0,8}(us|ms|s|m|h|d)$"}),
]
"""A time span as HAProxy writes it: `300ms`, `1s`, `5m`, `24h`."""

Line = Annotated[str, AfterValidator(_line)]
"""Text of one line, safe to write into a configuration file."""

PostgresName = Annotated[str, AfterValidator(_postgres_name)]
"""The name of a role or a database: any text of one line, as PostgreSQL takes it in quotes."""

PostgresNames = Annotated[tuple[PostgresName, ...], BeforeValidator(one_or_many)]
"""Such names; a single one needs no list."""

Locale = Annotated[str, AfterValidator(_locale)]
"""A locale of the system, in UTF-8 and spelled as it lists them, or `icu:` and one of ICU's."""

Label = Annotated[
    str,
    matching(_LABEL, "must be lower-case letters, digits and hyphens, at most 63"),
    WithJsonSchema({"type": "string", "pattern": f"^{_LABEL}$"}),
]
"""A DNS label in lower case."""

Host = Annotated[str, AfterValidator(_host)]
"""A DNS name, which may begin with `*.`, or an IP address."""

Network = Annotated[str, AfterValidator(_network)]
"""An IPv4 or IPv6 network, as `10.20.0.0/16`."""

VirtualIp = Annotated[str, AfterValidator(_virtual_ip)]
"""An IP address that moves between machines; it may have a prefix length."""

Port = Annotated[int, Field(ge=1, le=65535)]
"""A TCP port."""

Location = Annotated[
    Path, BeforeValidator(_location), WithJsonSchema({"type": "string", "minLength": 1})
]
"""A path on this machine, made absolute from the stack file's folder; `~` is a home folder."""

Image = Annotated[str, BeforeValidator(_image)]
"""A volume, or a file: a path that begins with `./`, `../` or `~` starts from the stack file."""

Setting = str | int | float | bool
"""A PostgreSQL parameter's value, as it stands in the file."""
