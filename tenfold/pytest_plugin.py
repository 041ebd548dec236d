"""The pytest plugin: the fixtures of docs/guides/pytest.md.

pytest imports this module in every run of every project in the environment. It therefore imports the rest of Tenfold
only when a test asks for a fixture. An extension takes part with a `pytest_plugin.py` that is as light, and has the
functions `register`, `substitute_cluster` and `uses_cluster`.
"""

# This runs under the user's own pytest. Up to pluggy 1.6, that evaluates the annotations of hooks and fixtures.
from __future__ import annotations

import sys
from collections.abc import Generator, Iterator, Sequence
from contextlib import AbstractContextManager, nullcontext
from importlib.machinery import ModuleSpec, PathFinder
from typing import TYPE_CHECKING, cast

import pytest

from tenfold.cluster.extensions import load_all

if TYPE_CHECKING:
    from pluggy import Result

    from tenfold.client.testing.cloud_guard import CloudGuard
    from tenfold.client.testing.cluster import ClusterFixture
    from tenfold.client.testing.pool import ClusterPool

INI_OPTIONS = {
    "nodes": "Start this many nodes for the fixture `tenfold`. Default: 3.",
    "shards": "Split its data into this many shards. Default: 3.",
    "replicas": "Keep this many copies of each shard. Default: 3, or one per node in a smaller cluster.",
    "protocols": "Serve only these protocols, separated by commas. Default: all.",
    "auth": "Require the cluster's secret from clients: true or false. Default: true.",
}
"""The help of each ini option, whose name has the prefix `tenfold_`. The marker takes the same options."""

_StashKey = getattr(pytest, "StashKey", object)  # The fixtures need pytest 7, but no earlier one must fail to start.
POOL = cast("pytest.StashKey[ClusterPool]", _StashKey())
CLOUD_GUARD = cast("pytest.StashKey[CloudGuard]", _StashKey())
CLUSTER_OF_TEST = cast("pytest.StashKey[ClusterFixture]", _StashKey())


class PlainImporter:
    """Imports Tenfold's modules from their bytecode.

    pytest would otherwise rewrite the assertions of every package that has a plugin, which is slow for a large one.
    """

    @staticmethod
    def find_spec(name: str, path: Sequence[str] | None = None, target: object = None) -> ModuleSpec | None:
        if name.startswith("tenfold."):
            return PathFinder.find_spec(name, path)
        return None


def pytest_addoption(parser: pytest.Parser, pluginmanager: pytest.PytestPluginManager) -> None:
    if PlainImporter not in sys.meta_path:  # This hook runs first, before any conftest.py can import Tenfold.
        sys.meta_path.insert(0, PlainImporter)
    for name, help_text in INI_OPTIONS.items():
        parser.addini(f"tenfold_{name}", help_text)
    for module in load_all("pytest_plugin"):
        module.register(pluginmanager)


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", f"tenfold({', '.join(INI_OPTIONS)}): set the options of the fixture `tenfold`")


def _substitute_cluster(config: pytest.Config) -> ClusterFixture | None:
    """Return the cluster that an extension supplies for the current test, if any."""
    return next(filter(None, (module.substitute_cluster(config) for module in load_all("pytest_plugin"))), None)


def _cloud_guard(config: pytest.Config) -> AbstractContextManager[None]:
    """Return a block in which a request to the real AWS or Cloud Storage fails the test."""
    from tenfold.client.testing.cloud_guard import CloudGuard

    if CLOUD_GUARD not in config.stash:
        config.stash[CLOUD_GUARD] = CloudGuard()
    return config.stash[CLOUD_GUARD].active()


@pytest.hookimpl(hookwrapper=True)
def pytest_runtest_call(item: pytest.Item) -> Generator[None]:
    """Guard a test that uses a cluster."""
    has_fixture = "_tenfold_pool" in getattr(item, "fixturenames", ())
    uses_cluster = has_fixture or any(module.uses_cluster(item) for module in load_all("pytest_plugin"))
    with _cloud_guard(item.config) if uses_cluster else nullcontext():
        yield


# Its other fixtures may be set up before `tenfold`, and torn down after it.
pytest_runtest_setup = pytest_runtest_teardown = pytest_runtest_call


@pytest.fixture(scope="session")
def _tenfold_pool(pytestconfig: pytest.Config) -> ClusterPool:
    """The pool outlives this fixture, which an exploration may tear down."""
    from tenfold.client.testing.pool import ClusterPool

    if POOL not in pytestconfig.stash:
        pytestconfig.stash[POOL] = ClusterPool({name: pytestconfig.getini(f"tenfold_{name}") for name in INI_OPTIONS})
    return pytestconfig.stash[POOL]


@pytest.hookimpl(trylast=True)
def pytest_sessionfinish(session: pytest.Session) -> None:
    if POOL in getattr(session.config, "stash", ()):
        session.config.stash[POOL].close()


@pytest.fixture(scope="session")
def tenfold_cluster(pytestconfig: pytest.Config, _tenfold_pool: ClusterPool) -> ClusterFixture:
    """The cluster behind the fixture `tenfold`, for fixtures of a wider scope. It is neither healed nor reset."""
    return _substitute_cluster(pytestconfig) or _tenfold_pool.get_shared()


@pytest.fixture
def tenfold(request: pytest.FixtureRequest, _tenfold_pool: ClusterPool) -> Iterator[ClusterFixture]:
    """A healthy and empty Tenfold cluster, whose variables are in `os.environ` during the test."""
    if substitute := _substitute_cluster(request.config):
        yield substitute
        return
    options: dict[str, object] = {}
    for marker in reversed(list(request.node.iter_markers("tenfold"))):  # The closest marker comes last and wins.
        if marker.args:
            pytest.fail("the marker `tenfold` takes only keyword arguments, such as nodes=5", pytrace=False)
        options |= marker.kwargs
    cluster = _tenfold_pool.get_clean(options)
    request.node.stash[CLUSTER_OF_TEST] = cluster
    try:
        with cluster.running_test(), _cloud_guard(request.config):  # No hook foresees `request.getfixturevalue`.
            yield cluster
    finally:
        del request.node.stash[CLUSTER_OF_TEST]


@pytest.hookimpl(hookwrapper=True)  # the older kind of wrapper, which every version of pluggy accepts
def pytest_runtest_makereport(item: pytest.Item) -> Generator[None, Result[pytest.TestReport]]:
    """Add the faults of a failed test to its report."""
    report = (yield).get_result()
    has_cluster = CLUSTER_OF_TEST in getattr(item, "stash", ())
    if report.failed and has_cluster and (faults := item.stash[CLUSTER_OF_TEST].describe_faults()):
        report.sections.append(("Tenfold faults", faults))
