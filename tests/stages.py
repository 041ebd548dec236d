"""A pytest plugin that assigns each test to one *stage*, and selects the tests of `--stage`.

A stage has a make target, which either `.ci/run` or `make release-check` runs. A test's folder and markers alone decide
its stage. tests/tidy/test_stages.py checks that no test is left out.
"""

import pytest


def stage_of(path, markers):
    """Return the stage of a test from its path in the repository and the names of its markers."""
    folder = path.split("/")[1]
    if folder in ("container", "readme"):
        return folder
    if folder == "stream_processors":
        return "stream-processors"
    if folder == "languages":
        return "real-servers" if "real_server" in markers else "java-go"
    if folder == "compatibility" and "compatibility" in markers:
        return "adapters" if "adapters" in markers else "compatibility"
    if "extended" in markers:
        return "extended-alone" if markers & {"alone", "timed"} else "extended"
    if "alone" in markers:
        return "experiments" if folder == "process" else "walkthroughs"
    return "long" if "long" in markers else "quick"


def pytest_addoption(parser):
    parser.addoption("--stage", required=True, help="Run only the tests of this stage.")


@pytest.hookimpl(trylast=True)  # tests/conftest.py first adds the marker `long`.
def pytest_collection_modifyitems(config, items):
    selected, others = [], []
    for item in items:
        markers = {marker.name for marker in item.iter_markers()}
        is_selected = stage_of(item.nodeid, markers) == config.option.stage
        (selected if is_selected else others).append(item)
    config.hook.pytest_deselected(items=others)
    items[:] = selected
