"""`--resume` reuses a result only if every file that the commands have loaded is known, and is as before."""

import os
import sys
from contextlib import closing
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace

import pytest

from tenfold import InvalidArgument
from tenfold.extensions.explorer.explore.command.opaque_programs import Launch, find_opaque_program
from tenfold.extensions.explorer.explore.command.resuming import ResumingJournal
from tenfold.extensions.explorer.explore.command.sources import check_sources
from tenfold.extensions.explorer.explore.running.journal import FILE_NAME, Entry
from tenfold.extensions.explorer.explore.runs import Result
from tenfold.extensions.explorer.runtime.commands import Commands
from tenfold.extensions.explorer.runtime.experiment import Experiment, ExploreRules
from tenfold.extensions.explorer.runtime.preloading import Preloader

PATH = f"{Path(sys.executable).parent}:{os.defpath}"
PLAN = SimpleNamespace(plan_id="plan")
PROGRAM = """
import os, subprocess, sys, orders
open("../lib/query.tmpl").read()
os.listdir("../migrations")
os.path.exists("../lib/optional.cfg") or subprocess.run([sys.executable, "../lib/child.py"], check=True)
with open("../output", "w") as output:
    print(os.getpid(), file=output)
open("../output").read()
if os.environ.get("FAULT"):
    import recovery
"""
FILES = {
    "chaos/app.py": PROGRAM,
    "chaos/templates/report.html": "",
    "chaos/templates/page.py": "pass",
    **dict.fromkeys(("lib/orders.py", "lib/recovery.py", "lib/child.py", "lib/query.tmpl", "lib/unused.py"), "pass"),
    "migrations/1.sql": "",
}


class Searches:
    """Stands in for searches of one program. Each has a clean run, and then one plan with a fault."""

    def __init__(self, root):
        self.root = root
        self.experiment = Experiment("shop", root / "chaos", seed=1, command="python app.py")
        self.import_path = "../lib"
        self._count = 0

    def write(self, name, text):
        (self.root / name).parent.mkdir(parents=True, exist_ok=True)
        (self.root / name).write_text(text)

    async def search(self):
        """Resume the previous search, if any. Return why its result was not reused, or None."""
        earlier = self.root / str(self._count) if self._count else None
        self._count += 1
        directory = self.root / str(self._count)
        directory.mkdir()
        with closing(ResumingJournal(self.experiment, directory, earlier)) as journal:
            await self._run(journal.watched_experiment)
            entry = journal.reusable(PLAN)
            assert (entry is not None) == (earlier is not None and journal.refusal is None)
            if entry is None:
                await self._run(journal.watched_experiment, FAULT="1")
            journal.append(Entry(PLAN.plan_id, Result.PASSED))
        return journal.refusal

    async def _run(self, experiment, **variables):
        variables |= {"PATH": PATH, "PYTHONPATH": self.import_path, **experiment.env}
        with closing(Preloader((), experiment.directory, timeout_s=60)) as preloader:
            commands = Commands(
                experiment.directory, variables, (), self.root, preloader if "FAULT" in variables else None
            )
            command = commands.start("command", experiment.command)
            assert await command.finish(60), command.output()
            await commands.kill_all()


@pytest.fixture
def searches(tmp_path):
    searches = Searches(tmp_path)
    for name, text in FILES.items():
        searches.write(name, text)
    return searches


@pytest.mark.long
async def test_results_are_reused_until_a_loaded_file_changes(searches):
    await searches.search()
    searches.write("lib/unused.py", "changed = True")
    assert [await searches.search() for _ in range(2)] == [None, None]
    for name in ("recovery.py", "orders.py", "child.py", "query.tmpl"):  # Only a run with a fault loads the first.
        searches.write(f"lib/{name}", "changed = True")
        assert await searches.search() == f"../lib/{name} has changed"
    searches.write("migrations/2.sql", "")
    assert await searches.search() == "../migrations has changed"
    searches.write("chaos/templates/page.py", "changed = True")
    assert await searches.search() == "its files, options or packages have changed"


@pytest.mark.long
async def test_another_import_path_is_noticed_although_the_old_files_are_unchanged(searches):
    await searches.search()
    searches.write("fork/orders.py", "")
    searches.import_path = "../fork:../lib"
    assert await searches.search() == "it now loads ../fork/orders.py"
    assert await searches.search() is None


@pytest.mark.long
@pytest.mark.parametrize(
    "call", ["os.system('cat ../lib/query.tmpl')", "subprocess.run([sys.executable, '-V'], env={})"]
)
async def test_a_subprocess_that_cannot_be_watched_needs_named_sources(searches, call):
    searches.write("chaos/app.py", f"import os, subprocess, sys; {call}")
    await searches.search()
    assert "name them with --source" in await searches.search()
    searches.experiment = replace(searches.experiment, explore=ExploreRules(sources=("../lib",)))
    await searches.search()
    assert await searches.search() is None
    searches.write("lib/query.tmpl", "changed")
    assert await searches.search() == "its files, options or packages have changed"


async def test_a_journal_without_loaded_files_opens_and_is_not_reused(searches):
    searches.experiment = replace(searches.experiment, command="true")
    await searches.search()
    assert await searches.search() is None
    path = searches.root / "2" / FILE_NAME
    path.write_text("".join(line for line in path.read_text().splitlines(keepends=True) if "hashes" not in line))
    assert await searches.search() == "that search has not recorded which files it loaded"


def test_a_missing_source_is_refused(tmp_path):
    with pytest.raises(InvalidArgument, match="source: 'lbi' does not exist"):
        check_sources(Experiment("shop", tmp_path, seed=1, explore=ExploreRules(sources=("lbi",))))


@pytest.mark.parametrize(
    ("command", "program"),
    [
        ("PYTHONPATH=.. python -m shop", None),
        ("cd .. && MODE=1 python -c pass >log 2>&1; sleep 1", None),
        ('test "$(redis-cli -u $REDIS_URL get a)" = 1', None),
        ("for n in 1 2; do curl -s -d a=1 $APP_URL & done\nwait", None),
        (("node", "app.js"), "node"),
        ("python app.py | grep -f patterns", "grep"),
        ("echo $(../bin/worker)", "../bin/worker"),
        ("true # it's fine\nnode app.js", "sh"),
        ("sh run.sh", "sh"),
        (". ../settings; true", "."),
        ("$RUNNER app", "$RUNNER"),
        ("./sleep 1", "./sleep"),
        ("psql -f ../schema.sql", "psql"),
        ("psql <../schema.sql", "sh"),
        ("curl -d @../order.json $APP_URL", "curl"),
        ("python -I app.py", "python -I"),
        ("python -Sc pass", "python -Sc"),
        ("true && PYTHONPATH=.. python app.py", "sh"),
    ],
)
def test_a_program_is_opaque_unless_its_files_are_known(tmp_path, command, program):
    assert find_opaque_program(command, Launch(tmp_path, PATH)) == program
