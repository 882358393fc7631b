"""The values file of `cluster manifests`: what it may say, and how it is read.

Keys and structures are those of Kubernetes, so that users can paste them from other manifests.
"""

import difflib
import re
from collections.abc import Iterator
from decimal import Decimal
from pathlib import Path
from typing import Annotated, Any, Final, Literal, Self

import yaml
from pydantic import AfterValidator, BaseModel, ConfigDict, ValidationError, field_validator, model_validator
from pydantic.alias_generators import to_camel, to_snake

from shmcache.errors import ConfigError
from shmcache.limits import KUBERNETES_VALUES_DEPTH_MAX, KUBERNETES_VALUES_MAX
from shmcache.protocol.files import decode_text

from .files import read_file

DNS_LABEL: Final = r"[a-z0-9]([a-z0-9-]*[a-z0-9])?"
DNS_NAME: Final = rf"{DNS_LABEL}(\.{DNS_LABEL})*"
_WORD: Final = r"[A-Za-z0-9]([A-Za-z0-9._-]{0,61}[A-Za-z0-9])?"
_UNITS: Final = {
    "": Decimal(1),
    "m": Decimal("0.001"),
    **{unit: Decimal(1000**power) for power, unit in enumerate(("k", "M", "G", "T"), 1)},
    **{unit: Decimal(1024**power) for power, unit in enumerate(("Ki", "Mi", "Gi", "Ti"), 1)},
}
_QUANTITY: Final = rf"([0-9]{{1,20}}(?:\.[0-9]{{1,9}})?)({'|'.join(_UNITS)})"
_OWN_LABELS: Final = r"app\.kubernetes\.io/(name|instance|component)|shmcache/.*"
_FLAGS: Final = "cluster image keys etcdImage namespace sets replicas memory workers storage storageClass"


def amount(quantity: str) -> Decimal:
    found = re.fullmatch(_QUANTITY, quantity)
    assert found is not None
    return Decimal(found[1]) * _UNITS[found[2]]


def _matching(pattern: str, expected: str) -> AfterValidator:
    def check(text: str) -> str:
        if not re.fullmatch(pattern, text):
            raise ValueError(f"expected {expected}, got {text!r}")
        return text

    return AfterValidator(check)


Name = Annotated[
    str, _matching(rf"(?=.{{1,253}}$){DNS_NAME}", "a name of lower-case letters, digits and `-`")
]
Key = Annotated[str, _matching(rf"({DNS_NAME}/)?{_WORD}", "a key such as example.com/pool")]
AddedKey = Annotated[Key, _matching(rf"(?!({_OWN_LABELS})$).*", "a key that the manifests do not set")]
Word = Annotated[str, _matching(rf"({_WORD})?", "up to 63 letters, digits, `-`, `_` and `.`")]
Quantity = Annotated[str, _matching(_QUANTITY, "a quantity such as 2, 500m or 8Gi")]
Amounts = dict[Literal["cpu", "memory", "ephemeral-storage"], Quantity]


class _Section(BaseModel):
    model_config = ConfigDict(frozen=True, extra="forbid", alias_generator=to_camel)

    @model_validator(mode="before")
    @classmethod
    def _known_keys(cls, given: Any) -> Any:
        """A key without a value keeps its default."""
        if not isinstance(given, dict):
            raise ValueError("expected lines of the form `key: value`")
        known = [to_camel(name) for name in cls.model_fields]
        for key in (key for key in given if key not in known):
            if cls is Values and key in _FLAGS.split():
                raise ValueError(f"{key} is not a key, but the option --{to_snake(key).replace('_', '-')}")
            near = difflib.get_close_matches(key, known, 1)
            hint = f"is {near[0]} meant?" if near else f"the keys are {', '.join(known)}"
            raise ValueError(f"unknown key {key!r}; {hint}")
        return {key: value for key, value in given.items() if value is not None}

    def given(self, *names: str) -> dict[str, Any]:
        """These fields as Kubernetes writes them, if the file has them."""
        return self.model_dump(mode="json", include=set(names), by_alias=True, exclude_unset=True)


class Resources(_Section):
    requests: Amounts = {}
    limits: Amounts = {}


class Toleration(_Section):
    key: Annotated[str, _matching(rf"(({DNS_NAME}/)?{_WORD})?", "the key of a taint")] = ""
    operator: Literal["Equal", "Exists"] = "Equal"
    value: Word = ""
    effect: Literal["", "NoSchedule", "PreferNoSchedule", "NoExecute"] = ""
    toleration_seconds: int = 0


class Reference(_Section):
    name: Name


class Source(Reference):
    optional: bool = False


class KeyOfSource(Source):
    key: str


class PodField(_Section):
    api_version: str = ""
    field_path: str


class ValueFrom(_Section):
    secret_key_ref: KeyOfSource | None = None
    config_map_key_ref: KeyOfSource | None = None
    field_ref: PodField | None = None

    @model_validator(mode="after")
    def _one(self) -> Self:
        if len(self.model_fields_set) != 1:
            raise ValueError("expected one of secretKeyRef, configMapKeyRef and fieldRef")
        return self


class Variable(_Section):
    name: Annotated[str, _matching(r"[A-Za-z_.-][A-Za-z0-9_.-]*", "the name of a variable")]
    value: str = ""
    value_from: ValueFrom | None = None

    @model_validator(mode="after")
    def _one(self) -> Self:
        if self.value and self.value_from:
            raise ValueError("expected either value or valueFrom")
        return self


class Variables(_Section):
    prefix: str = ""
    secret_ref: Source | None = None
    config_map_ref: Source | None = None

    @model_validator(mode="after")
    def _one(self) -> Self:
        if bool(self.secret_ref) == bool(self.config_map_ref):
            raise ValueError("expected either secretRef or configMapRef")
        return self


class Feature(_Section):
    enabled: bool = False


class ServiceMonitor(Feature):
    interval: Annotated[str, _matching(r"[0-9]+[smh]", "a duration such as 15s")] = "15s"
    labels: dict[AddedKey, Word] = {}


class PodValues(_Section):
    """For the pods of one program."""

    resources: Resources = Resources()
    node_selector: dict[Key, Word] = {}
    tolerations: tuple[Toleration, ...] = ()
    priority_class_name: Name | None = None
    pod_labels: dict[AddedKey, Word] = {}
    pod_annotations: dict[AddedKey, str] = {}


class Values(PodValues):
    image_pull_secrets: tuple[Reference, ...] = ()
    service_account_name: Name | None = None
    env: tuple[Variable, ...] = ()
    env_from: tuple[Variables, ...] = ()
    ip_families: tuple[Literal["IPv4", "IPv6"], ...] = ()
    primary_service: Feature = Feature()
    service_monitor: ServiceMonitor = ServiceMonitor()
    etcd: PodValues = PodValues()

    @field_validator("env")
    @classmethod
    def _own_variables(cls, variables: tuple[Variable, ...]) -> tuple[Variable, ...]:
        """An option in the environment would escape the checks of `--option`."""
        names = ["POD_NAME"]
        for name in (variable.name for variable in variables):
            if name.startswith("SHMCACHE_"):
                raise ValueError(f"{name}: give the options of `serve` with --option")
            if name in names:
                raise ValueError(f"{name} is already set")
            names.append(name)
        return variables

    @field_validator("ip_families")
    @classmethod
    def _distinct(cls, families: tuple[str, ...]) -> tuple[str, ...]:
        if len(set(families)) < len(families):
            raise ValueError("expected each family once")
        return families


def _plain(node: yaml.Node, budget: Iterator[int], depth: int = 0) -> Any:
    """Scalars stay text until the schema gives them a type: YAML would read `no` as false, and `010` as 8."""
    if next(budget, None) is None or depth > KUBERNETES_VALUES_DEPTH_MAX:
        problem = f"over {KUBERNETES_VALUES_MAX} values, or over {KUBERNETES_VALUES_DEPTH_MAX} levels"
        raise yaml.MarkedYAMLError(problem=problem, problem_mark=node.start_mark)
    if isinstance(node, yaml.SequenceNode):
        return [_plain(item, budget, depth + 1) for item in node.value]
    if isinstance(node, yaml.ScalarNode):
        if re.search("[\0\ud800-\udfff]", node.value):
            raise yaml.MarkedYAMLError(problem="an escape is not a character", problem_mark=node.start_mark)
        return None if node.tag == "tag:yaml.org,2002:null" else node.value
    found = {}
    for key, value in node.value:
        if not isinstance(key, yaml.ScalarNode):
            raise yaml.MarkedYAMLError(problem="a key must be text", problem_mark=key.start_mark)
        if key.value in found:
            raise yaml.MarkedYAMLError(problem=f"{key.value!r} is set twice", problem_mark=key.start_mark)
        found[key.value] = _plain(value, budget, depth + 1)
    return found


def read_values(path: Path) -> Values:
    """Raises ConfigError, OSError. No message shows a variable's value, which may be a secret."""
    text = decode_text(read_file(path), path)
    # In text that is pasted from a web page. YAML would take it as a part of the key.
    if found := re.search(r"^[ -]*([\w./-]+:)?\xa0", text, re.MULTILINE):
        line = text.count("\n", 0, found.start()) + 1
        raise ConfigError(f"{path}, line {line}: replace the non-breaking space by a plain one")
    try:
        root = yaml.compose(text, yaml.SafeLoader)
        given = root and _plain(root, iter(range(KUBERNETES_VALUES_MAX)))
    except yaml.MarkedYAMLError as error:
        line = error.problem_mark.line + 1 if error.problem_mark else 1
        cause = ", ".join(filter(None, (error.context, error.problem)))
        cause = "indent with spaces, not tabs" if "character '\\t'" in cause else cause
        raise ConfigError(f"{path}, line {line}: {cause}") from None
    except yaml.reader.ReaderError as error:
        line = text.count("\n", 0, error.position) + 1
        raise ConfigError(f"{path}, line {line}: YAML allows no control characters") from None
    except RecursionError:
        raise ConfigError(f"{path}: over {KUBERNETES_VALUES_DEPTH_MAX} levels") from None
    try:
        return Values.model_validate(given or {})
    except ValidationError as error:
        first = error.errors()[0]
        place = "".join(f"[{part}]" if isinstance(part, int) else f".{part}" for part in first["loc"])
        expected = {"tuple_type": "a list, with `- ` before each item", "dict_type": "`key: value` lines"}
        cause = f"expected {expected[first['type']]}" if first["type"] in expected else first["msg"]
        parts = str(path), place.removesuffix(".[key]").lstrip("."), cause.removeprefix("Value error, ")
        raise ConfigError(": ".join(filter(None, parts))) from None
