"""A temporary cluster that a program never closes, as in a REPL, leaves no directory behind."""

import subprocess
import sys
from pathlib import Path

import pytest

from tests.process.command import LIMIT_S, wait_until

PROGRAM = """
from tenfold import SyncLocalCluster
cluster = SyncLocalCluster(nodes=1, shards=1, protocols=["none"])
cluster.up()
print(cluster.layout.root)
"""


@pytest.mark.long
def test_the_directory_is_deleted_after_the_program_exits():
    process = subprocess.run([sys.executable, "-c", PROGRAM], capture_output=True, text=True, timeout=LIMIT_S)
    assert (process.returncode, process.stderr) == (0, "")
    wait_until(lambda: not Path(process.stdout.strip()).exists(), "the directory stays")
