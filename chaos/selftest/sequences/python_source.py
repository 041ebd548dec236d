"""Writes the arguments of calls as Python expressions."""

import dataclasses
from collections.abc import Iterable, Mapping
from datetime import datetime
from enum import Enum
from pathlib import Path
from typing import Any

from google.protobuf.message import Message

LITERAL_BYTES_MAX = 40
KEPT_BYTES = 8
"""Generated data that is longer than a literal keeps its length, and enough of its start to stay distinct."""


class PythonSource:
    """Collects the imports that its expressions need. An object with a variable is written as that variable."""

    def __init__(self) -> None:
        self.imports: set[str] = set()
        self._variables: dict[int, tuple[str, object]] = {}  # Keeping the object keeps its id unique.

    def bind(self, variable: str, value: object) -> None:
        self._variables[id(value)] = variable, value

    def arguments(self, positional: Iterable[object], keywords: Mapping[str, object]) -> str:
        named = (f"{name}={self.expression(value)}" for name, value in keywords.items())
        return ", ".join([*map(self.expression, positional), *named])

    def expression(self, value: Any) -> str:
        if id(value) in self._variables:
            return self._variables[id(value)][0]
        if isinstance(value, Enum):
            return f"{self._import_class(value)}.{value.name}"
        if isinstance(value, bytes) and len(value) > LITERAL_BYTES_MAX and value.isalnum():
            return f"{value[:KEPT_BYTES]!r}.ljust({len(value)})"
        if value is None or isinstance(value, str | bytes | int | float):
            return repr(value)
        if isinstance(value, datetime):
            return f"{self._import_class(value)}.fromisoformat({value.isoformat()!r})"
        if isinstance(value, Path):
            return repr(str(value))
        if isinstance(value, Mapping):
            pairs = (f"{self.expression(key)}: {self.expression(item)}" for key, item in value.items())
            return "{" + ", ".join(pairs) + "}"
        if isinstance(value, Message):
            return self._message(value)
        if (fields := _chosen_fields(value)) is not None:
            return f"{self._import_class(value)}({self.arguments((), fields)})"
        if isinstance(value, tuple):
            return f"({self.arguments(value, {})}{',' if len(value) == 1 else ''})"
        if hasattr(value, "__len__"):  # An iterator must not be used up.
            return f"[{self.arguments(value, {})}]"
        return "..."

    def _message(self, message: Message) -> str:
        fields = {}
        for field, content in message.ListFields():
            enum = field.enum_type if isinstance(content, int) else None
            fields[field.name] = content if enum is None else enum.values_by_number[content].name
        return f"{self._import_class(message)}({self.arguments((), fields)})"

    def _import_class(self, value: object) -> str:
        kind = type(value)
        module = kind.__module__
        if isinstance(value, Message):  # Generated classes do not know their package.
            module = f"tenfold.proto.gen.{module.rpartition('.')[2]}"
        self.imports.add(f"from {module} import {kind.__name__}")
        return kind.__name__


def _chosen_fields(value: Any) -> dict[str, object] | None:
    """Return the fields of a record that differ from their defaults, or None for any other value."""
    if dataclasses.is_dataclass(value):
        defaults = {field.name: field.default for field in dataclasses.fields(value) if field.init}
    elif hasattr(value, "_fields"):
        defaults = dict.fromkeys(value._fields, dataclasses.MISSING) | value._field_defaults
    else:
        return None
    return {name: getattr(value, name) for name, default in defaults.items() if getattr(value, name) != default}
