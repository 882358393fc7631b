"""The configuration of a server, as it is read: `options` declares what there is.

An option's value comes from the command line, else the environment (`SHMCACHE_<NAME>`), else the TOML file
(its group is the table), else the default. The reference page and the command line are made from it.
"""

import difflib
import os
import tomllib
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final, Literal, get_args, get_origin

from pydantic import BaseModel, ConfigDict, ValidationError
from pydantic.fields import FieldInfo

from ..errors import ConfigError
from ..option_values import format_size, parse_size
from ..protocol.files import decode_text
from .cluster_options import ClusterConfig
from .collection_options import CollectionsConfig
from .observing_options import LogConfig, MetricsConfig
from .options import (
    ChannelsConfig,
    InstanceConfig,
    LimitsConfig,
    MemoryConfig,
    NetworkConfig,
    PersistenceConfig,
    ReplicationConfig,
    SecurityConfig,
)
from .resp_options import RespConfig
from .shorthands import expand_keys, expand_ports

__all__ = ["OPTIONS", "Config", "Option", "format_size", "load", "parse_size", "reference"]


class Config(BaseModel):
    """All options of one server."""

    model_config = ConfigDict(frozen=True, extra="forbid")

    instance: InstanceConfig = InstanceConfig()
    memory: MemoryConfig = MemoryConfig()
    collections: CollectionsConfig = CollectionsConfig()
    network: NetworkConfig = NetworkConfig()
    replication: ReplicationConfig = ReplicationConfig()
    cluster: ClusterConfig = ClusterConfig()
    persistence: PersistenceConfig = PersistenceConfig()
    security: SecurityConfig = SecurityConfig()
    limits: LimitsConfig = LimitsConfig()
    channels: ChannelsConfig = ChannelsConfig()
    metrics: MetricsConfig = MetricsConfig()
    resp: RespConfig = RespConfig()
    log: LogConfig = LogConfig()


@dataclass(frozen=True, slots=True)
class Option:
    """One option as the command line and the documentation see it."""

    group: str
    name: str
    kind: type
    """bool, int, str or tuple (a list of texts, comma-separated or repeated)."""
    choices: tuple[str, ...]
    default: Any
    unit: str
    doc: str

    @property
    def flag(self) -> str:
        return "--" + self.name.replace("_", "-")

    @property
    def env(self) -> str:
        return "SHMCACHE_" + self.name.upper()

    @property
    def default_text(self) -> str:
        if self.kind is tuple:
            return ",".join(self.default)
        return (
            format_size(self.default).replace(" ", "") if self.unit == "bytes" else str(self.default).lower()
        )


def _option(group: str, name: str, field: FieldInfo) -> Option:
    kind: Any = field.annotation
    choices: tuple[str, ...] = ()
    if get_origin(kind) is Literal:
        kind, choices = str, get_args(kind)
    elif get_origin(kind) is tuple:
        kind = tuple
    assert kind in (bool, int, str, tuple), name
    assert field.description, name
    extra = field.json_schema_extra if isinstance(field.json_schema_extra, dict) else {}
    return Option(group, name, kind, choices, field.default, str(extra.get("unit", "")), field.description)


OPTIONS: Final = tuple(
    _option(group, name, field)
    for group, model in Config.model_fields.items()
    for name, field in model.annotation.model_fields.items()  # type: ignore[union-attr]
)
_BY_NAME: Final = {option.name: option for option in OPTIONS}
assert len(_BY_NAME) == len(OPTIONS), "option names are flags and variables: unique over all groups"


def _from_file(path: str) -> dict[str, Any]:
    try:
        tables = tomllib.loads(decode_text(Path(path).read_bytes(), path))
    except OSError as error:
        raise ConfigError(f"configuration file {path}: {error.strerror}") from None
    except tomllib.TOMLDecodeError as error:
        raise ConfigError(f'configuration file {path}: {error}; the format is TOML: [table], then name = "text" or name = number') from None
    values: dict[str, Any] = {}
    for table, content in tables.items():
        if not isinstance(content, dict):
            option = _BY_NAME.get(_plain(table))
            place = f"the table [{option.group}]" if option else "a table such as [instance]"
            raise ConfigError(f"{table}: this option belongs in {place} (from file {path})")
        for written, value in content.items():
            name = _plain(written)
            option = _BY_NAME.get(name)
            if option is None or option.group != _plain(table):
                raise ConfigError(f"{table}.{written}: {_hint(name, _plain(table))} (from file {path})")
            if name in values:
                raise ConfigError(f"{table}.{written}: this option is set twice (from file {path})")
            values[name] = _file_time(value) if option.unit == "time" else value
    return values


def _file_time(value: object) -> object:
    """An unquoted time means the same as a quoted one. Only a number too large for seconds is in milliseconds."""
    return value if isinstance(value, int | float) and value >= 10**11 else str(value)


def _plain(name: str) -> str:
    """An option's name as it is declared: people write it as the flag has it, too."""
    return name.strip().lower().removeprefix("--").replace("-", "_")


def _hint(name: str, group: str) -> str:
    """What is wrong with an option that does not exist, or stands in another table."""
    if name in _BY_NAME:
        return f"this option belongs in [{_BY_NAME[name].group}]"
    near = difflib.get_close_matches(name, [option.name for option in OPTIONS if option.group == group] or _BY_NAME, 1)
    return "there is no such option" + (f"; is {near[0]} meant?" if near else "")


def load(
    arguments: Mapping[str, Any] | None = None,
    config_file: str | None = None,
    environ: Mapping[str, str] = os.environ,
) -> Config:
    """The configuration in force. `arguments` are those of the command line by option name; None is "not
    given".

    Raises ConfigError that names the option and where its value came from. Unknown variables in the
    environment
    are left alone: Kubernetes puts its own SHMCACHE_... there for a service of that name.
    """
    values: dict[str, tuple[Any, str]] = {}
    if config_file is not None:
        values |= {name: (value, f"file {config_file}") for name, value in _from_file(config_file).items()}
    for option in OPTIONS:
        if option.env in environ:
            values[option.name] = (environ[option.env], f"environment variable {option.env}")
    for name, value in (arguments or {}).items():
        if name not in _BY_NAME:
            raise ConfigError(f"{name}: there is no such option (from the command line)")
        if value is not None:
            values[name] = (value, f"command line {_BY_NAME[name].flag}")
    groups: dict[str, dict[str, Any]] = {}
    for name, (value, _) in values.items():
        groups.setdefault(_BY_NAME[name].group, {})[name] = value
    try:
        config = Config.model_validate(groups)
    except ValidationError as error:
        first = error.errors()[0]
        option_name = str(first["loc"][1])
        value, source = values[option_name]
        reason = first["msg"].removeprefix("Value error, ")
        raise ConfigError(f"{option_name}: {reason}, got {value!r} (from {source})") from None
    ports = expand_ports(config.network, config.replication, config.channels, config.cluster)
    security, resp = expand_keys(config.security), config.resp
    is_protected = (resp.resp or resp.resp_tls) and (resp.resp_password or resp.resp_password_file or resp.resp_acl_file)
    if is_protected and security.curve == "auto":
        # Otherwise any user of the host could bypass the password at a loopback address.
        security = security.model_copy(update={"curve": "on"})
    return config.model_copy(update={**ports, "security": security})


def reference() -> str:
    """The text of docs/reference/configuration.md."""
    lines = [
        "# Configuration",
        "",
        "<!-- Generated from shmcache/config/ by `python -m shmcache.config > docs/reference/configuration.md`; do not edit. -->",
        "",
        "An option comes from the command line, else the environment, else the TOML file given by",
        "`--config` (its group is the table), else the default. Sizes take KB, MB, GB, TB (powers of 1024).",
        "Durations take ms, s, m, h or d; a bare number has the unit in the table.",
        "If an option has no maximum, a duration over 100 years or a number over 2^53 counts as that value.",
        "A switch is `--pin` or `--no-pin`, and also takes a value: `--pin no`, `SHMCACHE_PIN=no`.",
        "Options that do not exist, in the file or on the command line, are errors.",
    ]
    for group, model in Config.model_fields.items():
        lines += ["", f"## [{group}]", "", str(model.annotation.__doc__), ""]
        lines += ["| option | variable | type | default | meaning |", "| --- | --- | --- | --- | --- |"]
        for option in (option for option in OPTIONS if option.group == group):
            kind = " \\| ".join(option.choices) or ("list" if option.kind is tuple else option.kind.__name__)
            unit = f", {option.unit}" if option.unit else ""
            default = f"`{option.default_text}`" if option.default_text else "(empty)"
            lines.append(f"| `{option.flag}` | `{option.env}` | {kind}{unit} | {default} | {option.doc} |")
    return "\n".join(lines) + "\n"
