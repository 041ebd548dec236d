"""Kills, starts, pauses and resumes the nodes of other hosts through a command that the user provides."""

from __future__ import annotations

import asyncio
import os
import shlex
import tempfile
from enum import StrEnum

from tenfold.cluster.errors import Code, TenfoldError, invalid
from tenfold.cluster.manual import docs_command

CONTROL_VARIABLE = "TENFOLD_NODE_CONTROL"
TIMEOUT_S = 60.0
NO_CONTROL_MESSAGE = (
    "the nodes' processes run on other hosts; "
    f"to let experiments kill and pause them, set {CONTROL_VARIABLE} (see `{docs_command('several-hosts')}`)"
)


class Action(StrEnum):
    """The first argument of the command. The node's name and its advertised host follow."""

    KILL = "kill"
    START = "start"
    PAUSE = "pause"
    RESUME = "resume"


def control_command() -> list[str]:
    """Return the words of TENFOLD_NODE_CONTROL, which are none if it is not set. Raises InvalidArgument."""
    try:
        return shlex.split(os.environ.get(CONTROL_VARIABLE, ""))
    except ValueError as error:
        raise invalid(CONTROL_VARIABLE, str(error)) from None


async def run_control(command: list[str], action: Action, node: str, host: str) -> None:
    """Run the command without a shell and wait for it. It is killed after TIMEOUT_S.

    Raises Unavailable if `command` is empty, cannot be started or fails. The message has its last line of output.
    """
    if not command:
        raise TenfoldError(Code.UNAVAILABLE, f"cannot {action} {node}: {NO_CONTROL_MESSAGE}")
    with tempfile.TemporaryFile() as output:  # A pipe would be kept open by a node that the command starts.
        try:
            process = await asyncio.create_subprocess_exec(
                *command, action, node, host, stdin=asyncio.subprocess.DEVNULL, stdout=output, stderr=output
            )
        except OSError as error:
            raise TenfoldError(Code.UNAVAILABLE, f"{CONTROL_VARIABLE}: {command[0]}: {error.strerror}") from None
        try:
            exit_code = await asyncio.wait_for(process.wait(), TIMEOUT_S)
        except TimeoutError:
            process.kill()
            exit_code = await process.wait()
        if exit_code != 0:
            output.seek(0)
            _, _, last_line = output.read().decode(errors="replace").strip().rpartition("\n")
            problem = f"{CONTROL_VARIABLE} ended with code {exit_code}: {last_line or 'no output'}"
            raise TenfoldError(Code.UNAVAILABLE, f"cannot {action} {node}: {problem}")
