"""Describes a class or a function in Markdown, from its source code and its docstrings.

Signatures come from the source and not from `inspect.signature`, whose text differs between versions of Python.
"""

import ast
import inspect
import re
import textwrap
from annotationlib import Format
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from enum import Enum
from functools import cached_property
from itertools import pairwise
from typing import Any, NamedTuple, Self

from docs.generate.markdown import bullets, code_list
from tenfold import experiment
from tenfold.cluster.extensions import manifests

SIGNATURE_COLUMNS_MAX = 118
SHARING_ENTRIES_MIN = 3
"""What so many classes or functions have in common is stated once."""
SHARED_KEYWORDS_MIN = 5
"""So many keyword parameters at the end of several signatures are written as `SHARED_KEYWORDS`."""
SHARED_KEYWORDS = "**common"
LINKED_PROPERTIES = frozenset({"History.operations"})
"""The manual links to these, so they have headings. Other properties with one paragraph are listed as attributes."""


def public_members(owner: type) -> dict[str, Any]:
    """Return the methods and properties of a class in the order of its source."""
    members: dict[str, Any] = {}
    for base in _own_classes(owner):
        for name, member in vars(base).items():
            function = _function_of(member)
            if not name.startswith("_") and inspect.isfunction(function) and function.__name__ == name:
                members.setdefault(name, member)
    return members


class Shared(NamedTuple):
    """What a page states once for all its entries."""

    module: str
    """The module in which most entries are defined. It is empty if no module has several."""
    types: list[str]
    """The parameters whose types the signatures leave out, as `name: type`."""

    @classmethod
    def of(cls, definitions: Iterable[Any], functions: Iterable[Any]) -> Self:
        [(module, count)] = Counter(map(_import_path, definitions)).most_common(1)
        return cls(module if count >= SHARING_ENTRIES_MIN else "", _shared_types(functions))

    def blocks(self) -> Iterator[str]:
        if self.module:
            yield f"A class or function that names no module is defined in `{self.module}`."
        if self.types:
            yield f"The signatures on this page leave out these types: {code_list(self.types)}."


def _shared_types(members: Iterable[Any]) -> list[str]:
    """Return the parameters that several functions have, as `name: type`. A name gets its most frequent type."""
    counts = Counter(
        (argument.arg, ast.unparse(argument))
        for member in members
        for argument in _named(_arguments(_function_of(member)))
        if argument.annotation
    )
    shared: dict[str, str] = {}
    for (name, declaration), count in counts.most_common():
        if count >= SHARING_ENTRIES_MIN:
            shared.setdefault(name, declaration)
    return sorted(shared.values())


def describe_class(owner: type, members: Mapping[str, Any], shared: Shared, *, has_constructor: bool) -> Iterator[str]:
    """Yield the blocks for a class, its fields and `members`."""
    yield from _heading(owner, shared)
    if has_constructor:
        constructor = vars(owner).get("__init__") or owner.__new__
        yield _call(owner.__name__, _parameters_of(constructor, shared.types))
    yield ast.get_docstring(_parse(owner)) or ""
    functions = {name: _function_of(member) for name, member in members.items()}
    properties = {
        name: (f"{name}: {ast.unparse(_parse(function).returns)}", inspect.getdoc(function) or "")
        for name, function in functions.items()
        if isinstance(members[name], property | cached_property)
    }
    short_properties = {
        name: texts
        for name, texts in properties.items()
        if "\n\n" not in texts[1] and f"{owner.__name__}.{name}" not in LINKED_PROPERTIES
    }
    yield from _attributes(owner, short_properties.values())
    parameters = {name: _parameters_of(functions[name], shared.types) for name in functions if name not in properties}
    keywords = _shared_keywords(parameters.values())
    if keywords:
        yield f"`{SHARED_KEYWORDS}` stands for these keyword parameters: {code_list(keywords)}."
    for name, function in functions.items():
        if name in short_properties:
            continue
        yield f"### {owner.__name__}.{name}"
        if name in properties:
            yield f"`{properties[name][0]}`"
        else:
            prefix = "classmethod " if isinstance(members[name], classmethod) else ""
            yield _signature(function, _abbreviate(parameters[name], keywords), prefix)
        yield inspect.getdoc(function) or ""


def describe_function(function: Callable[..., object], shared: Shared) -> Iterator[str]:
    yield from _heading(function, shared)
    yield _signature(function, _parameters_of(function, shared.types))
    yield inspect.getdoc(function) or ""


def _heading(definition: Callable[..., object], shared: Shared) -> Iterator[str]:
    yield f"## {definition.__name__}"
    if (module := _import_path(definition)) != shared.module:
        yield f"Defined in `{module}`."


def _attributes(owner: type, properties: Iterable[tuple[str, str]]) -> Iterator[str]:
    """Yield the list of a class's fields and `properties`, each of which is a declaration and a docstring."""
    members = public_members(owner)
    bases = reversed(_own_classes(owner))
    fields = {name: (field, text) for base in bases for name, field, text in _fields(base) if name not in members}
    attributes = [*fields.values(), *properties]
    if any(docstring for _, docstring in attributes):
        yield "Attributes:"
        yield bullets(f"`{field}`. {docstring}" if docstring else f"`{field}`" for field, docstring in attributes)
    elif attributes:
        yield f"Attributes: {code_list(field for field, _ in attributes)}."


def _import_path(member: Callable[..., object]) -> str:
    """Return the module from which users import a class or a function. An extension's client may have a public one."""
    if getattr(experiment, member.__name__, None) is member:
        return experiment.__name__
    module = member.__module__
    pairs = (pair for manifest in manifests().values() for pair in manifest.public_modules.items())
    return next((public for public, real in pairs if real == module), module)


def _own_classes(owner: type) -> list[type]:
    """Return a class and those of its bases that have a class statement in the same top-level package."""
    package = owner.__module__.partition(".")[0]
    bases = (base for base in owner.__mro__ if base.__module__.partition(".")[0] == package)
    # The module does not hold a base that a call has made, as in `class Put(NamedTuple("Put", ...))`.
    return [base for base in bases if getattr(inspect.getmodule(base), base.__name__, None) is base]


def _function_of(member: Any) -> Any:
    if isinstance(member, property):
        return member.fget
    if isinstance(member, cached_property):
        return member.func
    return inspect.unwrap(member)


def _parse(definition: Any) -> Any:
    return ast.parse(textwrap.dedent(inspect.getsource(definition))).body[0]


def _fields(owner: type) -> Iterator[tuple[str, str, str]]:
    """Yield the name, the declaration and the docstring of each public field or constant."""
    for statement, following in pairwise([*_parse(owner).body, None]):
        match statement:
            case ast.AnnAssign(target=ast.Name(name)) if not name.startswith("_"):
                declaration = ast.unparse(statement)
            case ast.Assign(targets=[ast.Name(name)]) if name.isupper():
                declaration = name
            case _:
                continue
        match following:
            case ast.Expr(value=ast.Constant(str(docstring))):
                yield name, declaration, docstring
            case _:
                yield name, declaration, ""


def _shared_keywords(signatures: Iterable[list[str]]) -> list[str]:
    """Return the run of keyword parameters that ends the most signatures, and the longest such run. It may be empty."""
    runs = Counter(
        tuple(parameters[start:])
        for parameters in signatures
        if "*" in parameters
        for start in range(parameters.index("*") + 1, len(parameters) - SHARED_KEYWORDS_MIN + 1)
    )
    shared = [(count, len(run), list(run)) for run, count in runs.items() if count >= SHARING_ENTRIES_MIN]
    return max(shared)[-1] if shared else []


def _abbreviate(parameters: list[str], keywords: list[str]) -> list[str]:
    if not keywords or parameters[-len(keywords) :] != keywords:
        return parameters
    unshared = parameters[: -len(keywords)]
    return [*(unshared[:-1] if unshared[-1] == "*" else unshared), SHARED_KEYWORDS]


def _signature(function: Callable[..., object], parameters: list[str], prefix: str = "") -> str:
    """Return a function's signature in the style of Python's own manual: without `def`, and without `-> None`."""
    definition = _parse(function)
    if isinstance(definition, ast.AsyncFunctionDef):
        prefix += "async "
    result = ast.unparse(definition.returns)
    return _call(prefix + function.__name__, parameters, "" if result == "None" else f" -> {result}")


def _call(name: str, parameters: list[str], result: str = "") -> str:
    one_line = f"{name}({', '.join(parameters)}){result}"
    if len(one_line) <= SIGNATURE_COLUMNS_MAX:
        return f"`{one_line}`"
    return "\n".join(["```python", f"{name}(", *(f"    {item}," for item in parameters), f"){result}", "```"])


def _parameters_of(function: Callable[..., object], types: Collection[str]) -> list[str]:
    """Return a function's parameters without `self`, the shared `types`, and the types that their defaults show."""
    arguments = _arguments(function)
    shared_names = {declaration.partition(":")[0] for declaration in types}
    for argument in _named(arguments):
        if ast.unparse(argument) in types:
            argument.annotation = None
    parameters = list(_parameters(arguments, _numeric_defaults(function)))
    parameters = [
        text if text.partition(":")[0] in shared_names else _without_evident_type(text) for text in parameters
    ]
    if parameters and parameters[0].partition(":")[0] in ("self", "cls"):
        del parameters[0]
    if parameters[:1] == ["/"]:  # Only `self` was positional-only.
        del parameters[0]
    return parameters


def _without_evident_type(parameter: str) -> str:
    """Shorten `reverse: bool = False` to `reverse=False`, and likewise if the default is a number or a string."""
    match = re.fullmatch(r"(\w+): (\w+) = (True|False|-?[\d.]+|b?'[^']*')", parameter)
    if match and type(ast.literal_eval(match[3])).__name__ == match[2]:
        return f"{match[1]}={match[3]}"
    return parameter


def _arguments(function: Callable[..., object]) -> Any:
    if hasattr(function, "__signature__"):  # The function was built at run time, so its source lacks the parameters.
        return _declared_arguments(function)
    return _parse(function).args


def _named(arguments: ast.arguments) -> list[ast.arg]:
    return [*arguments.posonlyargs, *arguments.args, *arguments.kwonlyargs]


def _declared_arguments(function: Callable[..., object]) -> Any:
    """Return the names and defaults of the parameters in a function's `__signature__`, as a syntax tree."""
    parameters = []
    for parameter in inspect.signature(function, annotation_format=Format.FORWARDREF).parameters.values():
        default = parameter.default.value if isinstance(parameter.default, Enum) else parameter.default
        parameters.append(parameter.replace(annotation=parameter.empty, default=default))
    signature = inspect.Signature(parameters)
    definition: Any = ast.parse(f"def function{signature}: ...").body[0]
    return definition.args


def _numeric_defaults(function: Callable[..., object]) -> dict[str, float]:
    """Return the defaults that are numbers. The source names them by constants, which a reader cannot look up."""
    parameters = inspect.signature(function, annotation_format=Format.FORWARDREF).parameters.values()
    return {parameter.name: parameter.default for parameter in parameters if type(parameter.default) in (int, float)}


def _parameters(arguments: ast.arguments, numbers: Mapping[str, float]) -> Iterator[str]:
    positional = [*arguments.posonlyargs, *arguments.args]
    required_count = len(positional) - len(arguments.defaults)
    defaults = [*[None] * required_count, *arguments.defaults]
    for argument, default in zip(positional, defaults, strict=True):
        yield _parameter(argument, default, numbers)
        if argument in arguments.posonlyargs[-1:]:
            yield "/"
    if arguments.vararg:
        yield f"*{ast.unparse(arguments.vararg)}"
    elif arguments.kwonlyargs:
        yield "*"
    for argument, default in zip(arguments.kwonlyargs, arguments.kw_defaults, strict=True):
        yield _parameter(argument, default, numbers)
    if arguments.kwarg:
        yield f"**{ast.unparse(arguments.kwarg)}"


def _parameter(argument: ast.arg, default: ast.expr | None, numbers: Mapping[str, float]) -> str:
    if default is None:
        return ast.unparse(argument)
    equals = " = " if argument.annotation else "="
    value = repr(numbers[argument.arg]) if argument.arg in numbers else ast.unparse(default)
    return ast.unparse(argument) + equals + value
