"""Adds the options of docs/guides/explore-tests.md to Tenfold's pytest plugin. Every run of pytest imports this."""

from typing import TYPE_CHECKING, cast

import pytest

if TYPE_CHECKING:
    from tenfold.client.testing.cluster import ClusterFixture
    from tenfold.extensions.explorer.in_process.pytest_plugin.hooks import ExploreHooks

EXPLORE_PLUGIN = "tenfold_in_process.pytest_plugin.plugin"
"""The name under which `tenfold pytest` has already loaded the options of an exploration."""
EXPLORE_HOOKS = "tenfold-explore"
EXPLORED = cast("pytest.StashKey[ClusterFixture]", getattr(pytest, "StashKey", object)())  # pytest 6 must start too.


def register(pluginmanager: pytest.PytestPluginManager) -> None:
    if not pluginmanager.has_plugin(EXPLORE_PLUGIN):
        from tenfold.extensions.explorer.in_process.pytest_plugin import plugin

        pluginmanager.register(plugin, EXPLORE_PLUGIN)


def substitute_cluster(config: pytest.Config) -> ClusterFixture | None:
    """Return the explorer's cluster if the explorer is running the current test."""
    hooks: ExploreHooks | None = config.pluginmanager.get_plugin(EXPLORE_HOOKS)
    if hooks is None or hooks.runner.current is None:
        return None
    if EXPLORED not in config.stash:
        from tenfold.extensions.explorer.pytest_explore.explored_cluster import ExploredCluster

        cluster = config.stash[EXPLORED] = ExploredCluster(hooks)
        config.add_cleanup(cluster.close)
    return config.stash[EXPLORED]


def uses_cluster(item: pytest.Item) -> bool:
    """Return whether a test is marked for exploration. The marker is found only after the test's imports have run."""
    from tenfold.extensions.explorer.in_process.pytest_plugin.plugin import has_enabled_marker

    return has_enabled_marker(item)
