"""A search adds real clusters by itself. The host's load is replaced, since other tests keep the cores busy."""

import sys

import pytest

from tenfold.extensions.explorer.explore.command.local_host import LocalHost
from tenfold.extensions.explorer.explore.command.session import ExploreOptions, build_explored_experiment, explore
from tenfold.extensions.explorer.explore.running import side_by_side
from tenfold.extensions.explorer.isolation.options import ALLOW_VARIABLE
from tenfold.extensions.explorer.runtime.experiment import ExploreRules
from tenfold.extensions.explorer.runtime.options import Options

pytestmark = pytest.mark.extended

PROGRAM = """
import os, redis
store = redis.Redis.from_url(os.environ["REDIS_URL"])
for key in "abcd":
    try:
        store.set(key, 1)
    except redis.ConnectionError:
        store.set(key, 1)
{last_line}
"""


@pytest.fixture
def search(tmp_path, monkeypatch, capfd):
    monkeypatch.chdir(tmp_path)
    monkeypatch.delenv(ALLOW_VARIABLE, raising=False)
    monkeypatch.setattr(LocalHost, "take_cpu_share", lambda _: 0.0)
    monkeypatch.setattr(LocalHost, "jobs_max", 2)
    monkeypatch.setattr(side_by_side, "WINDOW_S", 0.0)
    monkeypatch.setattr(side_by_side.SideBySide, "_repays_start", lambda *_: True)

    async def search(last_line):
        """Return the exploration, the number of its clusters, and what it has printed."""
        (tmp_path / "app.py").write_text(PROGRAM.format(last_line=last_line))
        rules = ExploreRules(faults="lose-reply", thorough=True)
        options = ExploreOptions(Options([sys.executable, "app.py"]), rules, out=tmp_path / "out")
        report = await explore(build_explored_experiment(options), options)
        return report.exploration, len(list(report.directory.glob("job-*"))), capfd.readouterr().err

    return search


async def test_a_bug_is_found_after_a_second_cluster_has_joined(search):
    exploration, clusters, printed = await search("try: store.incr('n')\nexcept redis.ConnectionError: store.incr('n')")
    assert clusters == 2 and "running up to 2 plans at once" in printed
    assert [finding.cause.key for finding in exploration.findings] == ["non-idempotent-retry"]


async def test_a_program_with_a_file_of_its_own_keeps_one_cluster(search):
    exploration, clusters, printed = await search("open('result', 'w').close()")
    assert (exploration.verdict, clusters) == ("ok", 1)
    assert "one plan at a time, because the program changes" in printed
