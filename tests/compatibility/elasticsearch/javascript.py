"""Run a JavaScript client against a cluster."""

import asyncio
import os

from tests.node.protocols.client_steps import TIMEOUT_S


async def run_javascript(program, step, variables):
    """Run one step of a Node.js program. Return its output if it failed, and otherwise ""."""
    process = await asyncio.create_subprocess_exec(
        "node",
        program,
        step,
        env=os.environ | variables,
        stdout=asyncio.subprocess.PIPE,
        stderr=asyncio.subprocess.STDOUT,
    )
    try:
        output, _ = await asyncio.wait_for(process.communicate(), TIMEOUT_S)
    except TimeoutError:
        process.kill()
        raise
    return output.decode() if process.returncode else ""
