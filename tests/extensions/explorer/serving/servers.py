"""Run a server of an experiment behind its front proxy, without a cluster."""

import asyncio
import os
import sys
from contextlib import asynccontextmanager, closing
from pathlib import Path

from tenfold.extensions.explorer.runtime.commands import Commands
from tenfold.extensions.explorer.runtime.experiment import Experiment, Process
from tenfold.extensions.explorer.runtime.ports import ExperimentPorts
from tenfold.extensions.explorer.runtime.program import Program

SERVER = (sys.executable, "-S", str(Path(__file__).with_name("echo_server.py")))


@asynccontextmanager
async def running(directory, command=SERVER, timeout_s=60, **settings):
    """Start a server as the process `web`, and yield the program whether or not that has succeeded."""
    processes = {"web": Process(command, serves="APP_URL", **settings)}
    experiment = Experiment("test", directory, 1, processes=processes, timeout_s=timeout_s)
    with closing(ExperimentPorts(experiment)) as ports:
        commands = Commands(directory, {**os.environ, **ports.variables}, (), directory)
        program = Program(experiment, commands, ports, lambda _: None)
        try:
            async with program.serving():
                await program.start(lambda: asyncio.sleep(0))
                yield program
        finally:
            for replica in program.replicas:
                replica.stop_restarting()
            await commands.kill_all()
