"""Every Python file follows the rules in rules.py, and every rule detects a violation."""

import ast

import pytest

from tests.tidy import rules, tree


@pytest.mark.long
def test_every_file_follows_every_rule():
    violations = []
    for path in tree.python_files():
        nodes = list(ast.walk(tree.syntax(path)))
        violations += [f"{rule.__name__}: {line}" for rule in rules.RULES for line in rule(path, nodes)]
    assert not violations, "\n" + "\n".join(violations)


LONG_FUNCTION = "def f():\n" + "    x = 1\n" * rules.FUNCTION_LINES_MAX

VIOLATIONS = [
    (rules.short_names, "node/utils.py", ""),
    (rules.short_names, "client/common/x.py", ""),
    (rules.short_functions, "node/x.py", LONG_FUNCTION),
    (rules.docstrings, "node/x.py", "import ast\n"),
    (rules.no_module_state, "node/x.py", "seen = []\n"),
    (rules.no_module_state, "node/x.py", "cache: dict[str, int] = dict()\n"),
    (rules.no_module_state, "node/x.py", "TABLE = {}\ndef f():\n    TABLE['a'] = 1\n"),
    (rules.no_module_state, "node/x.py", "NAMES = set()\ndef f():\n    NAMES.add(1)\n"),
    (rules.no_module_state, "node/x.py", "COUNT = 0\ndef f():\n    global COUNT\n    COUNT += 1\n"),
    (
        rules.one_loop,
        "node/replication/ready_loop.py",
        "import asyncio\nasync def f():\n    async with asyncio.TaskGroup():\n        pass\n",
    ),
    (rules.one_loop, "node/replication/ready_loop.py", "import asyncio\nasync def f(t):\n    await asyncio.wait(t)\n"),
    (rules.one_loop, "client/x.py", "from asyncio import as_completed\n"),
    (rules.one_loop, "node/x.py", "import threading\n"),
    (rules.one_loop, "extensions/explorer/bench/explore/x.py", "import threading\n"),
    (rules.one_loop, "chaos/x.py", "from concurrent.futures import ThreadPoolExecutor\n"),
    (rules.one_loop, "node/x.py", "def f(loop):\n    return loop.run_in_executor(None, print)\n"),
    (rules.files_in_their_place, "node/replication/ready_loop.py", "def f():\n    return open('x')\n"),
    (rules.files_in_their_place, "client/x.py", "from pathlib import Path\nPath('x').read_text()\n"),
    (rules.files_in_their_place, "node/x.py", "import os\nos.open('x', 0)\n"),
    (rules.no_sleeping_tests, "tests/x.py", "import time\ntime.sleep(1)\n"),
    (rules.no_sleeping_tests, "tests/x.py", "import time\nwhile True:\n    time.sleep(2)\n"),
    (rules.no_sleeping_tests, "tests/x.py", "import time\nclass TestX:\n    def test(self):\n        time.sleep(1)\n"),
    (rules.no_sleeping_tests, "tests/x.py", "from asyncio import sleep\nasync def f(s):\n    await sleep(s)\n"),
]


@pytest.mark.parametrize(("rule", "path", "source"), VIOLATIONS, ids=lambda value: getattr(value, "__name__", None))
def test_a_rule_reports_a_violation(rule, path, source):
    assert list(rule(path, list(ast.walk(ast.parse(source)))))


GOOD_CODE = [
    (rules.short_functions, "node/x.py", LONG_FUNCTION.replace("    x = 1\n", "", 1)),
    (rules.docstrings, "node/__init__.py", ""),
    (rules.no_module_state, "node/x.py", "TABLE = {1: 2}\n__all__ = ['TABLE']\n"),
    (rules.one_loop, "node/storage/disk.py", "import threading\n"),
    (rules.one_loop, "extensions/explorer/bench/explore/programs/x.py", "import threading\n"),
    (rules.one_loop, "node/x.py", "import asyncio\nasync def f(t):\n    await asyncio.wait_for(t, 1)\n"),
    (rules.files_in_their_place, "node/storage/disk.py", "def f():\n    return open('x')\n"),
    (rules.files_in_their_place, "node/storage_floor.py", "def f(disk):\n    return disk.open('x')\n"),
    (rules.no_sleeping_tests, "tests/x.py", "import asyncio\nasync def f():\n    await asyncio.sleep(0)\n"),
    (rules.no_sleeping_tests, "tests/x.py", "import time\nwhile not done():\n    time.sleep(0.02)\n"),
    (rules.no_sleeping_tests, "tests/x.py", "class Slow:\n    async def sync(self):\n        await sleep(self.s)\n"),
]


@pytest.mark.parametrize(("rule", "path", "source"), GOOD_CODE, ids=lambda value: getattr(value, "__name__", None))
def test_a_rule_accepts_good_code(rule, path, source):
    assert not list(rule(path, list(ast.walk(ast.parse(source)))))
