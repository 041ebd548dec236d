"""Describes a class or a function in Markdown, from its source code and its docstrings.

Signatures come from the source and not from `inspect.signature`, whose text differs between versions of Python.
"""

import ast
import inspect
import textwrap
from annotationlib import Format
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from enum import Enum
from functools import cached_property
from itertools import pairwise
from typing import Any

from docs.generate.markdown import bullets, code_list
from tenfold import experiment
from tenfold.cluster.extensions import manifests

SIGNATURE_COLUMNS_MAX = 100
SHARING_METHODS_MIN = 3
"""The type of a keyword parameter that so many methods of a class have is stated once, with the class."""


def public_members(owner: type) -> dict[str, Any]:
    """Return the methods and properties of a class in the order of its source."""
    members: dict[str, Any] = {}
    for base in _own_classes(owner):
        for name, member in vars(base).items():
            function = _function_of(member)
            if not name.startswith("_") and inspect.isfunction(function) and function.__name__ == name:
                members.setdefault(name, member)
    return members


def describe_class(owner: type, names: Collection[str], *, has_constructor: bool) -> Iterator[str]:
    """Yield the blocks for a class, its fields, and its members with these `names`."""
    definition = _parse(owner)
    yield f"## {owner.__name__}"
    yield f"Defined in `{_import_path(owner)}`."
    if has_constructor:
        constructor = vars(owner).get("__init__") or owner.__new__
        yield _code(_signature(constructor, owner.__name__))
    yield ast.get_docstring(definition) or ""
    members = public_members(owner)
    bases = reversed(_own_classes(owner))
    fields = [(field, text) for base in bases for name, field, text in _fields(base) if name not in members]
    if any(docstring for _, docstring in fields):
        yield "Attributes:"
        yield bullets(f"`{field}`. {docstring}" if docstring else f"`{field}`" for field, docstring in fields)
    elif fields:
        yield f"Attributes: {code_list(field for field, _ in fields)}."
    members = {name: member for name, member in members.items() if name in names}
    if shared := _shared_keywords(members.values()):
        yield f"The signatures below leave out these types: {code_list(shared)}."
    for name, member in members.items():
        function = _function_of(member)
        yield f"### {owner.__name__}.{name}"
        if isinstance(member, property | cached_property):
            yield _code(f"{name}: {ast.unparse(_parse(function).returns)}")
        elif isinstance(member, classmethod):
            yield _code(f"@classmethod\n{_signature(function, shared=shared)}")
        else:
            yield _code(_signature(function, shared=shared))
        yield inspect.getdoc(function) or ""


def describe_function(function: Callable[..., object]) -> Iterator[str]:
    yield f"## {function.__name__}"
    yield f"Defined in `{_import_path(function)}`."
    yield _code(_signature(function))
    yield inspect.getdoc(function) or ""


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


def _shared_keywords(members: Iterable[Any]) -> list[str]:
    """Return the keyword parameters that several methods have, as `name: type`. A name gets its most frequent type."""
    counts = Counter(
        (argument.arg, ast.unparse(argument))
        for member in members
        for argument in _parse(_function_of(member)).args.kwonlyargs
    )
    shared: dict[str, str] = {}
    for (name, declaration), count in counts.most_common():
        if count >= SHARING_METHODS_MIN:
            shared.setdefault(name, declaration)
    return list(shared.values())


def _signature(function: Callable[..., object], class_name: str = "", shared: Collection[str] = ()) -> str:
    """Return a function's signature without `self`, and without the types of the `shared` keyword parameters.

    With `class_name`, write it as a call of that class.
    """
    definition = _parse(function)
    keyword = "async def" if isinstance(definition, ast.AsyncFunctionDef) else "def"
    start, end = f"{keyword} {function.__name__}(", f") -> {ast.unparse(definition.returns)}"
    if class_name:
        start, end = f"{class_name}(", ")"
    arguments = definition.args
    if hasattr(function, "__signature__"):  # The function was built at run time, so its source lacks the parameters.
        arguments = _declared_arguments(function)
    for argument in arguments.kwonlyargs:
        if ast.unparse(argument) in shared:
            argument.annotation = None
    parameters = list(_parameters(arguments, _numeric_defaults(function)))
    if parameters and parameters[0].partition(":")[0] in ("self", "cls"):
        del parameters[0]
    if parameters[:1] == ["/"]:  # Only `self` was positional-only.
        del parameters[0]
    one_line = start + ", ".join(parameters) + end
    if len(one_line) <= SIGNATURE_COLUMNS_MAX:
        return one_line
    return "\n".join([start, *(f"    {parameter}," for parameter in parameters), end])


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


def _code(text: str) -> str:
    return f"```python\n{text}\n```"
