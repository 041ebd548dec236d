"""The reference of the Python API has every service, with the signatures that Python itself reports."""

import ast
import inspect
import re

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


@pytest.mark.parametrize("topic", python_api.TOPICS)
def test_the_reference_shows_the_real_parameters_of_each_method(topic):
    classes = {item.__name__: item for item in python_api.definitions(python_api.TOPICS[topic])}
    page = tree.read(f"docs/reference/python-{topic}.md")
    methods = re.findall(r"### (\w+)\.(\w+)\n\n```python\n((?:async )?def .*?)\n```", page, re.DOTALL)
    assert methods
    for owner, name, signature in methods:
        shown = ast.parse(f"{signature}: ...").body[0].args
        real = inspect.getfullargspec(inspect.unwrap(getattr(classes[owner], name)))
        assert [argument.arg for argument in shown.posonlyargs + shown.args] == real.args[1:]
        assert [argument.arg for argument in shown.kwonlyargs] == real.kwonlyargs
        assert len(shown.defaults) == len(real.defaults or ())
        for shown_default, default in zip(shown.defaults, real.defaults or (), strict=True):
            if type(default) in (int, float):
                assert ast.literal_eval(shown_default) == default
