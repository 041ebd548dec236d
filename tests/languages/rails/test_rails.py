"""Rails migrates, loads fixtures and runs its tests in a temporary cluster, and Sidekiq continues after kills."""

import shutil

import pytest

from tenfold.cluster.local.local_cluster import LocalCluster
from tests.compatibility.across_kill import run_across_kill
from tests.languages.kills import kill_connected_nodes_and_leader
from tests.languages.programs import SOURCES, built, run

RAILS = ("ruby", "bin/rails")


@pytest.fixture(autouse=True)
def application(tmp_path, monkeypatch):
    """Work in a copy of the application, because Rails writes its schema and its logs there."""
    built("rails", "ruby")
    monkeypatch.chdir(shutil.copytree(SOURCES / "rails/ruby", tmp_path / "shop"))
    monkeypatch.setenv("RAILS_ENV", "test")


async def test_migrations_and_parallel_tests_with_fixtures():
    async with LocalCluster(nodes=1, shards=1, protocols=["sql", "redis"]) as cluster:
        await run([*RAILS, "db:migrate"], cluster.env())
        assert "2 runs, 2 assertions, 0 failures, 0 errors" in await run([*RAILS, "test"], cluster.env())


async def test_active_record_and_sidekiq_continue_when_their_nodes_and_the_leader_are_killed():
    async with LocalCluster(nodes=3, shards=1, protocols=["sql", "redis"]) as cluster:
        await run([*RAILS, "db:migrate"], cluster.env())
        await run_across_kill(cluster, [*RAILS, "runner", "across_kill.rb"], kill_connected_nodes_and_leader)
