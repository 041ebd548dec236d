"""The reference of the Python API has every service, with the signatures that Python itself reports."""

import ast
import inspect
import re
from annotationlib import Format

import pytest

import tenfold
from docs.generate import python_api
from tenfold.client.facades import SyncFacades
from tests.tidy import tree


def test_every_exported_class_and_every_service_is_in_the_reference():
    listed = {item.__name__ for topic in python_api.TOPICS.values() for item in python_api.definitions(topic)}
    errors = set(re.findall(r"`(\w+)`", tree.read("docs/reference/errors.md")))
    services = {name.capitalize() for name in vars(SyncFacades) if not name.startswith("_")}
    assert services <= listed
    assert set(tenfold.__all__) - listed - errors <= {"main", "Code"}


def shown_methods(page):
    """Yield the class, the name and the parameters of each method, with the keywords for which `**common` stands."""
    for section in page.split("\n## ")[1:]:
        common = re.search(r"^`\*\*common` stands for [^`]*(.*)\.$", section, re.MULTILINE)
        pattern = r"### (\w+)\.(\w+)\n\n(?:`|```python\n)(?:classmethod )?(?:async )?(\2\([^`]*?)\n?`"
        for owner, name, signature in re.findall(pattern, section):
            if "**common" in signature:
                star = "" if "*," in signature else "*, "
                signature = signature.replace("**common", star + common[1].replace("`", ""))
            yield owner, name, ast.parse(f"def {signature}: ...").body[0].args


@pytest.mark.parametrize("topic", python_api.TOPICS)
def test_the_reference_shows_the_real_parameters_of_each_method(topic):
    classes = {item.__name__: item for item in python_api.definitions(python_api.TOPICS[topic])}
    page = tree.read(f"docs/reference/python-{topic}.md")
    methods = list(shown_methods(page))
    assert methods
    types = re.search(r"^The signatures on this page leave out these types: .*|\Z", page, re.MULTILINE)[0]
    for owner, name, shown in methods:
        function = inspect.unwrap(getattr(classes[owner], name))
        real = inspect.getfullargspec(function)
        assert [argument.arg for argument in shown.posonlyargs + shown.args] == real.args[1:]
        assert [argument.arg for argument in shown.kwonlyargs] == real.kwonlyargs
        parameters = inspect.signature(function, annotation_format=Format.STRING).parameters
        for argument in shown.args + shown.kwonlyargs:
            parameter = parameters[argument.arg]
            if not argument.annotation and owner != "LocalFaults":  # Its methods are built at run time.
                listed = re.search(rf"`{argument.arg}: (.*?)`", types)
                assert parameter.annotation == (listed[1] if listed else type(parameter.default).__name__), (
                    name,
                    parameter,
                )
        assert len(shown.defaults) == len(real.defaults or ())
        for shown_default, default in zip(shown.defaults, real.defaults or (), strict=True):
            if type(default) in (int, float):
                assert ast.literal_eval(shown_default) == default
