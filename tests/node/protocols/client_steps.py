"""Run one step of a program that uses an unchanged client."""

import asyncio
import os
import sys

TIMEOUT_S = 300


async def run_step(program, step, variables):
    """Call the function `step` of `program` in a new process. Return its output if it failed, and otherwise ""."""
    script = f"import asyncio, {program.stem} as program; result = program.{step}(); result and asyncio.run(result)"
    process = await asyncio.create_subprocess_exec(
        sys.executable,
        "-c",
        script,
        cwd=program.parent,
        env=os.environ | variables,
        stdout=asyncio.subprocess.PIPE,
        stderr=asyncio.subprocess.STDOUT,
    )
    try:
        async with asyncio.timeout(TIMEOUT_S):
            output, _ = await process.communicate()
    except TimeoutError:
        process.kill()
        output, _ = await process.communicate()
        return f"{program.name} {step}: not done after {TIMEOUT_S} s\n{output.decode()}"
    return f"{program.name} {step}:\n{output.decode()}" if process.returncode else ""
