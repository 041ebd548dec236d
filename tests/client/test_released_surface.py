"""Today's code offers the whole public surface of every release, as recorded in its `surface.json`."""

import json
import re

import pytest

from tests.process import surface
from tests.process.releases import COMMITS, folder_of

POSITIONAL = ("POSITIONAL_ONLY", "POSITIONAL_OR_KEYWORD")
VARIADIC = ("VAR_POSITIONAL", "VAR_KEYWORD")
EQUAL_DEFAULTS = {
    "duration": ("300.0", "'5m'"),
    "skew": ("0", "'0s'"),
    "jitter": ("0", "'0ms'"),
    "wait": ("None", "'forever'"),
    "--wait": ("0.0", "'never'"),
    "--kills": ("50", "None"),
    "--owner": ("None", "..."),
    **dict.fromkeys(("replicas", "--replicas"), ("3", "None")),
    **dict.fromkeys(("--prefix", "--start", "--end"), ("''", "b''")),
}
"""The old and the new spelling of a parameter's default, which mean the same."""
CHOSEN_DEFAULTS = {"tenfold chaos explore --jobs": ("1", "None")}
"""Options whose default is now chosen at run time, and is the old one unless the results are shown to be the same."""
INTERNAL = re.compile(
    r"scan:(Pages|Count|count)|:list_locks|Watch\.(confirm|tell)|:Kv\.fenced|:Lock\.acquire_for|:Loop\."
    r"|:(LockSession|Sync(Kv|Scan|Watch|Held|Lock))\.__init__"
)
"""Like the client's context, the arguments or the receivers of these are objects that programs never hold."""
NOW_SET_ON_INSTANCES = ("tenfold.client.lock_held:Held.lost",)
UNSERVED_PROTOBUF = ("tenfold.v1.RaftListener", "tenfold.v1.LocateRequest", "tenfold.v1.LocateReply")
"""Only the nodes of 0.4.0 call this service, and they do without it. test_rolling_upgrade.py shows that."""


@pytest.fixture(scope="module", params=COMMITS)
def release(request):
    return json.loads((folder_of(request.param) / "surface.json").read_text())


def is_internal(name, description):
    """Return whether a recorded name depends on the client's private context object, which programs cannot create."""
    takes_context = any(parameter[0] in ("around", "context") for parameter in description.get("parameters", ()))
    return takes_context or INTERNAL.search(name)


def keeps_default(name, old, new):
    """Return whether a call can still omit a parameter. None is no default, and "..." one without a text."""
    return old in (None, new) or (old == "..." and new is not None) or (old, new) == EQUAL_DEFAULTS.get(name)


def signature_breaks(old, new):
    """Yield each reason why a call that fits the old parameters would fail, or change meaning, with the new ones."""
    new_kinds = [kind for _, kind, _ in new]
    by_name = {parameter[0]: parameter for parameter in new}
    matched = []
    for position, (name, kind, default) in enumerate(old):
        if kind in VARIADIC:
            successor = new[new_kinds.index(kind)] if kind in new_kinds else None
        elif kind in POSITIONAL:
            successor = new[position] if position < len(new) and new_kinds[position] in POSITIONAL else None
        else:
            successor = by_name.get(name)
        by_keyword = kind in ("POSITIONAL_OR_KEYWORD", "KEYWORD_ONLY")
        if successor is None or (by_keyword and (successor[0] != name or successor[1] == "POSITIONAL_ONLY")):
            yield f"parameter {name} was removed or moved"
        elif not keeps_default(name, default, successor[2]):
            yield f"the default of {name} changed from {default} to {successor[2]}"
        matched.append(successor)
    for parameter in new:
        if parameter not in matched and parameter[1] not in VARIADIC and parameter[2] is None:
            yield f"new parameter {parameter[0]} is required"


def python_breaks(old, new):
    if "parameters" in old:
        yield from signature_breaks(old["parameters"], new.get("parameters", []))
    for aspect in ("async", "tuple", "value"):
        if aspect in old and old[aspect] != new.get(aspect):
            yield f"{aspect} changed from {old[aspect]} to {new.get(aspect)}"
    yield from (f"no longer a {base}" for base in old.get("bases", ()) if base not in new["bases"])


def option_breaks(old, new):
    for aspect in ("default", "nargs", "flag", "multiple"):
        if old.get(aspect) != new.get(aspect):
            yield f"{aspect} changed from {old.get(aspect)} to {new.get(aspect)}"
    if new.get("required") and not old["required"]:
        yield "is now required"
    if new.get("choices") and not (old["choices"] and set(old["choices"]) <= set(new["choices"])):
        yield f"accepts only {new['choices']}"


def protobuf_breaks(old, new):
    yield from (f"{name} changed from {old[name]} to {new.get(name)}" for name in old if old[name] != new.get(name))


def assert_no_breaks(released, today, compare):
    problems = [f"{name}: is missing" for name in released if name not in today]
    for name in released.keys() & today.keys():
        problems += [f"{name}: {problem}" for problem in compare(released[name], today[name])]
    assert not problems, "\n".join(sorted(problems))


def test_every_released_python_name_accepts_the_same_calls(release):
    released = {name: entry for name, entry in release["python"].items() if not is_internal(name, entry)}
    names = [name.split(":") for name in released if "." not in name.partition(":")[2]]
    assert_no_breaks(released, surface.describe_python(names) | dict.fromkeys(NOW_SET_ON_INSTANCES), python_breaks)


def test_every_released_command_accepts_the_same_arguments_and_options(release):
    released, today = release["commands"], surface.describe_commands()
    for name in released.keys() & today.keys():
        defaults = (released[name].get("default"), today[name].get("default"))
        if defaults in (EQUAL_DEFAULTS.get(name.split()[-1]), CHOSEN_DEFAULTS.get(name)):
            today[name]["default"] = released[name]["default"]
    assert_no_breaks(released, today, option_breaks)
    added = [name for name in today if name not in released and name.rpartition(" ")[0] in released]
    assert [name for name in added if today[name].get("required")] == []


def test_every_released_protobuf_field_keeps_its_number_and_type(release):
    released = {name: entry for name, entry in release["protobuf"].items() if name not in UNSERVED_PROTOBUF}
    today = surface.describe_protobuf()
    assert_no_breaks(released, today, protobuf_breaks)
    assert today.keys().isdisjoint(UNSERVED_PROTOBUF)


@pytest.mark.parametrize(
    ("function", "compatible"),
    [
        (lambda key, value=1, *, ttl=None, added=0: None, True),
        (lambda key, value=1, ttl=None: None, True),
        (lambda name, value=1, *, ttl=None: None, False),
        (lambda key, added=0, value=1, *, ttl=None: None, False),
        (lambda key, *, value=1, ttl=None: None, False),
        (lambda key, /, value=1, *, ttl=None: None, False),
        (lambda key, value=2, *, ttl=None: None, False),
        (lambda key, value=1: None, False),
        (lambda key, value=1, *, ttl=None, added: None, False),
    ],
)
def test_the_comparison_of_signatures_finds_breaks(function, compatible):
    old = surface.describe_function(lambda key, value=1, *, ttl=None: None)
    assert (list(python_breaks(old, surface.describe_function(function))) == []) is compatible
