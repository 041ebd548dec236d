"""A pytest plugin that assigns each test to one *stage*, and selects the tests of `--stage`.

A stage has a make target, which either `.ci/run` or `make release-check` runs. A test's folder and markers alone decide
its stage. tests/tidy/test_stages.py checks that no test is left out.
"""

import pytest

ALONE_STAGES = ("experiments", "walkthroughs")
"""These have few tests, so they import only the files that mention their marker."""


def stage_of(path, markers):
    """Return the stage of a test from its path in the repository and the names of its markers."""
    folder = path.split("/")[1]
    if folder in ("container", "kubernetes", "readme"):
        return folder
    if folder in ("core_alone", "stream_processors"):
        return folder.replace("_", "-")
    if folder == "languages":
        return "real-servers" if "real_server" in markers else "java-go"
    if folder == "compatibility" and "compatibility" in markers:
        return "adapters" if "adapters" in markers else "compatibility"
    if "extended" in markers:
        return "extended-alone" if markers & {"alone", "timed"} else "extended"
    if "alone" in markers:
        return "experiments" if "/process/" in path else "walkthroughs"
    return "long" if "long" in markers else "quick"


def pytest_addoption(parser):
    parser.addoption("--stage", required=True, help="Run only the tests of this stage.")


def mentions_alone(path):
    return "mark.alone" in path.read_text()


def pytest_ignore_collect(collection_path, config):
    """Return None rather than False for other files, so that pytest's own rules apply to them."""
    is_filtered = config.option.stage in ALONE_STAGES and collection_path.match("test_*.py")
    return (is_filtered and not mentions_alone(collection_path)) or None


@pytest.hookimpl(trylast=True)  # tests/conftest.py first adds the marker `long`.
def pytest_collection_modifyitems(config, items):
    selected, others = [], []
    for item in items:
        markers = {marker.name for marker in item.iter_markers()}
        stage = stage_of(item.nodeid, markers)
        if stage in ALONE_STAGES and not mentions_alone(item.path):  # The stage `long` imports every file.
            raise pytest.UsageError(f"{item.nodeid} would never run. Write `pytest.mark.alone` in its own file.")
        (selected if stage == config.option.stage else others).append(item)
    config.hook.pytest_deselected(items=others)
    items[:] = selected
