"""Records the lines that any process of a virtual environment executes. It needs Python 3.13 or newer.

Tests kill their nodes, so a process cannot save its lines when it exits, as coverage.py would. All processes instead
map one file, which has a byte for each line of the measured source. `sys.monitoring` reports each line only once, so
the nodes keep their usual speed.

This module is copied into the environment and imported by every process, so it uses little of the standard library.
"""

import marshal
import mmap
import os
import sys

POSITIONS = "positions"
"""This file maps the path of each source file to its first byte in `EXECUTED`, and to its number of bytes there."""
EXECUTED = "executed"


def read_positions(folder):
    with open(os.path.join(folder, POSITIONS), "rb") as file:
        return marshal.load(file)


def start(folder):
    positions = read_positions(folder)
    try:
        with open(os.path.join(folder, EXECUTED), "r+b") as file:
            executed = mmap.mmap(file.fileno(), 0, trackfd=False)
    except PermissionError:  # Some tests start a process as another user.
        return
    monitoring = sys.monitoring

    def record(code, line):
        first, size = positions.get(code.co_filename, (0, 0))
        if line < size:
            executed[first + line] = 1
        return monitoring.DISABLE

    monitoring.use_tool_id(monitoring.COVERAGE_ID, "line coverage")
    monitoring.register_callback(monitoring.COVERAGE_ID, monitoring.events.LINE, record)
    monitoring.set_events(monitoring.COVERAGE_ID, monitoring.events.LINE)
