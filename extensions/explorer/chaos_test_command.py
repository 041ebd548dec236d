"""The command line of `tenfold chaos test`, which runs the user's own program against a cluster under faults.

The modules that do the work are imported only when the command runs, so that other commands start fast.
"""

from pathlib import Path
from typing import Annotated

import typer

from tenfold.chaos.nemesis.catalog import NODE_FAULTS
from tenfold.chaos.nemesis.effects import Effect
from tenfold.client.cli.output import Output
from tenfold.cluster.errors import invalid
from tenfold.cluster.faults.kinds import Kind
from tenfold.extensions.explorer.isolation.options import AllowHostServers, Isolate, Ports, parse_isolation
from tenfold.extensions.explorer.runtime.shared_options import (
    Against,
    AwsFallback,
    Env,
    Invariant,
    Out,
    Setup,
    StandardPorts,
    Words,
)

INTERRUPTED_MESSAGE = "interrupted; stopping the commands and undoing the faults"
"""What the command line prints when the user interrupts this command."""
SEED_MAX = 2**63 - 1
FAULTS_OF_NODES = [name for name, fault in NODE_FAULTS.items() if not fault.effects & Effect.CUTS_CLIENTS]

Faults = Annotated[
    str | None,
    typer.Option(
        metavar="NAMES",
        help=f"Inject these comma-separated faults, or none: {', '.join(dict.fromkeys([*FAULTS_OF_NODES, *Kind]))}. "
        "Add a target as in lose-reply:sqs or kill:worker. Default: kill,partition,lose-reply.",
    ),
]
Timeout = Annotated[
    str | None,
    typer.Option(
        metavar="DURATION",
        help="Kill the setup or the check after this long, and the command this long after the faults have "
        "ended. Default: 60s.",
    ),
]
RunningCluster = Annotated[
    Path | None,
    typer.Option(
        "--dir",
        help="Use the running cluster in this directory, and heal it. Default: that of TENFOLD_ADDRESS, which must "
        "be empty, or else a fresh one.",
    ),
]


async def chaos_test(
    output: Output,
    words: Words = None,
    faults: Faults = None,
    duration: Annotated[
        str | None, typer.Option(metavar="DURATION", help="Inject faults for at most this long. Default: 30s.")
    ] = None,
    seed: Annotated[
        int | None,
        typer.Option(min=0, max=SEED_MAX, help="Use this seed to repeat a fault schedule. Default: a random seed."),
    ] = None,
    setup: Setup = None,
    check: Annotated[
        str | None,
        typer.Option(metavar="CMD", help="Run this shell command after healing. It exits with 0 if the data is right."),
    ] = None,
    invariant: Invariant = None,
    timeout: Timeout = None,
    env: Env = None,
    nodes: Annotated[int | None, typer.Option(min=1, help="Start this many nodes. Default: 3.")] = None,
    shards: Annotated[int | None, typer.Option(min=1, help="Split the data into this many shards. Default: 3.")] = None,
    directory: RunningCluster = None,
    minimize: Annotated[
        bool,
        typer.Option(
            "--minimize", help="After a failure, rerun with fewer faults, and write the smallest failing experiment."
        ),
    ] = False,
    out: Out = None,
    standard_ports: StandardPorts = False,
    aws_fallback: AwsFallback = "",
    isolate: Isolate = False,
    port: Ports = None,
    allow_host_servers: AllowHostServers = False,
    against: Against = None,
) -> int:
    """Run your own program under faults, and check its data afterwards.

    This starts a fresh cluster and gives your commands the variables of `tenfold env`. It runs --setup, runs COMMAND
    while it injects faults, heals the cluster, and runs --check. An experiment file can also describe long-running
    processes, a timeline of faults, and an HTTP load with limits for its errors, latency and time to recover.
    A finding file is replayed, as by `tenfold chaos replay`.

    The exit code is 0 if the run passed, 1 if a command failed or a limit was exceeded, 2 if the run proves nothing,
    for example because no fault hit the program, and 3 if the cluster did not recover.
    """
    from tenfold.extensions.explorer.chaos_test.session import run_session
    from tenfold.extensions.explorer.explore.command.replay import is_replay, replay
    from tenfold.extensions.explorer.runtime.options import Options

    options = Options(
        words or (),
        faults=faults,
        duration=duration,
        timeout=timeout,
        seed=seed,
        setup=setup,
        check=check,
        invariant=invariant,
        env=env or (),
        nodes=nodes,
        shards=shards,
        directory=directory,
        standard_ports=standard_ports,
        aws_fallback=aws_fallback,
        isolation=parse_isolation(isolate, port, allow_host_servers),
    )
    if is_replay(options):
        options_for_random_faults = {"faults": faults, "duration": duration, "dir": directory, "minimize": minimize}
        for name, value in options_for_random_faults.items():
            if value:
                raise invalid(name, "cannot be combined with a `plan`, which names exact faults for a fresh cluster")
        return await replay(options, out, against or (), output)
    if against:
        raise invalid("against", "needs a finding file of `tenfold chaos explore`, or another file with a `plan`")
    return await run_session(options, out, minimize, output)
