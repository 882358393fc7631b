"""Keys and tags that the caller designs, such as `"price:{sku}"`."""

import re
import string
from collections.abc import Callable, Sequence
from operator import attrgetter
from typing import Any, Final, NamedTuple

from ..errors import DataError
from .loading.rows import function_name

_ADDRESS: Final = re.compile(r" at 0x[0-9a-fA-F]{6,}[>,;]")
_ELISION: Final = re.compile(
    r"\.\.\.|…|xxxx|\b(secret|hidden|masked|filtered)\b|^<\w+>$|^\w+\(\)$", re.IGNORECASE
)


def has_mask(text: str) -> bool:
    """Whether it contains a placeholder for a secret. A regular expression would slow down hits."""
    return "***" in text or (not text.isascii() and "•••" in text) or "edacted" in text or "REDACTED" in text


def hides_value(value: object, text: str) -> bool:
    """Whether an object's text is likely to be the same for other values, as that of a `SecretStr` is."""
    if hasattr(type(value), "get_secret_value"):
        return True
    is_itself = isinstance(value, str) and str.__eq__(value, text)
    return not is_itself and bool(has_mask(text) or _ELISION.search(text))


def refuse_address(text: str, function: object) -> None:
    """Raises DataError: the next object may get the same address, and with it this object's value.

    `function`: the loader, or its name.
    """
    if " at 0x" in text and _ADDRESS.search(text):
        name = function if isinstance(function, str) else function_name(function)
        raise DataError(
            f"a key of {name} contains a memory address: "
            "use an attribute that identifies the object, such as user.id"
        )


class Field(NamedTuple):
    before: str
    """The literal text between the previous field and this one."""
    parameter: str
    getter: Callable[[Any], Any] | None
    """Follows the rest of the field's name, such as `.id` or `[0]`."""
    formatter: Callable[[Any], str]


def _getter(path: str) -> Callable[[Any], Any] | None:
    if "[" in path:
        return lambda value: string.Formatter().get_field(f"0{path}", (value,), {})[0]
    return attrgetter(path[1:]) if path else None


class Pattern:
    """A format string over a function's parameters."""

    def __init__(self, pattern: str, names: Sequence[str]) -> None:
        """Raises DataError for a pattern with a field that is not a parameter."""
        self.text, self._names = pattern, names
        try:
            pieces = list(string.Formatter().parse(pattern))
        except (ValueError, TypeError) as error:
            raise DataError(f'{pattern!r:.80} is not a pattern such as "price:{{sku}}": {error}') from None
        self.fields: list[Field] = []
        self.end = ""
        self.has_nested_fields = any("{" in (spec or "") for _, _, spec, _ in pieces)
        for literal, field, spec, conversion in pieces:
            self.end += literal
            if field is not None:
                first = re.split(r"[.\[]", field)[0]
                form = f"!{conversion}:{spec}" if conversion else f":{spec}"
                formatter = format if form == ":" else f"{{0{form}}}".format
                parameter = self._parameter(first if field else str(len(self.fields)))
                self.fields.append(Field(self.end, parameter, _getter(field[len(first) :]), formatter))
                self.end = ""

    @property
    def parameters(self) -> set[str]:
        """Those that it names, also inside a format specification."""
        specs = [spec for _, _, spec, _ in string.Formatter().parse(self.text) if spec and "{" in spec]
        inner = {name for spec in specs for name in re.findall(r"\{(\w+)", spec)}
        return {field.parameter for field in self.fields} | inner

    def _parameter(self, name: str) -> str:
        if name.isdecimal() and int(name) < len(self._names):
            return self._names[int(name)]
        if name in self._names:
            return name
        known = ", ".join(self._names)
        raise DataError(f"the pattern {self.text!r:.80} names {name!r}; the parameters are {known}")

    def format(self, arguments: Sequence[Any]) -> str:
        return self.text.format(*arguments, **dict(zip(self._names, arguments, strict=True)))
