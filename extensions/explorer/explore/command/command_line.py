"""The command line of `tenfold chaos explore`. The modules that do the work are imported only when it runs."""

from pathlib import Path
from typing import Annotated

import typer

from tenfold.client.cli.output import Output
from tenfold.extensions.explorer.isolation.options import AllowHostServers, Isolate, Ports, parse_isolation
from tenfold.extensions.explorer.runtime.shared_options import (
    AwsFallback,
    Env,
    Invariant,
    Out,
    Setup,
    StandardPorts,
    Words,
)

INTERRUPTED_MESSAGE = "interrupted; reporting the findings so far"
JOBS_MAX = 32

Check = Annotated[
    str | None,
    typer.Option(
        metavar="CMD",
        help="Run this shell command after each run that succeeds. It exits with 0 if the data is right. "
        "Default: compare the data with that of the clean runs.",
    ),
]
Serve = Annotated[
    str | None,
    typer.Option(
        metavar="CMD",
        help="Start two replicas of this HTTP server, and race the requests that COMMAND sends to $APP_URL. The server "
        "must listen on $PORT.",
    ),
]
Faults = Annotated[
    str | None,
    typer.Option(
        metavar="NAMES",
        help="Try only these comma-separated faults: any endpoint fault, lose-request, all-retries, crash, race, "
        "stall, double-submit, overlap, resend or default. Add a protocol or a process as in lose-reply:sqs or "
        "crash:worker. Default: default, which is all that do not depend on the deployment.",
    ),
]
Ignore = Annotated[
    list[str] | None,
    typer.Option(
        metavar="PATTERN",
        help="Do not compare the data whose table, key or field matches, as in 'audit*'. May be repeated.",
    ),
]
Preload = Annotated[
    str | None,
    typer.Option(
        metavar="MODULES",
        help="Also preload these comma-separated Python modules. Default: the libraries that a first run imports.",
    ),
]
NoPreload = Annotated[
    bool,
    typer.Option(
        "--no-preload",
        help="Start each command afresh, instead of forking Python with its imports and keeping servers between races.",
    ),
]
Redelivered = Annotated[
    list[str] | None,
    typer.Option(
        metavar="ROUTE",
        help="Send each request of this route again after it has ended, as the sender of a webhook may, and expect no "
        "further effect. Write it as 'POST /webhooks/*'. May be repeated.",
    ),
]
Timeout = Annotated[
    str | None,
    typer.Option(metavar="DURATION", help="Report a command that runs for longer than this. Default: 60s."),
]
Accepted = Annotated[
    Path | None, typer.Option(metavar="FILE", help="Do not count the findings whose ids this file lists.")
]
Thorough = Annotated[
    bool,
    typer.Option(
        "--thorough",
        help="Run every fault at every call, each by itself. Default: the first, second and last call of each kind.",
    ),
]
Strict = Annotated[
    bool,
    typer.Option(
        "--strict",
        help="Also fail if there is a warning, if the command exits with an error, or if work stays delayed.",
    ),
]
Budget = Annotated[
    str | None,
    typer.Option(
        metavar="DURATION",
        help="Start no further plan after this long, and end any run a tenth later (at least 10s). Default: 5m.",
    ),
]
RequireComplete = Annotated[
    bool, typer.Option("--require-complete", help="Exit with 2 instead of 0 if the budget ends before the search does.")
]
Resume = Annotated[
    Path | None,
    typer.Option(metavar="DIR", help="Reuse the results in the directory of an earlier search of the same sources."),
]
Sources = Annotated[
    list[str] | None,
    typer.Option(
        metavar="PATH",
        help="Name a file or directory, relative to the experiment, that a program other than Python loads. --resume "
        "needs them all, in both searches. May be repeated.",
    ),
]
Shard = Annotated[
    str | None,
    typer.Option(metavar="I/N", help="Run only part I of N of the plans, for parallel CI jobs. Default: 1/1."),
]
Jobs = Annotated[
    int | None,
    typer.Option(
        min=1,
        max=JOBS_MAX,
        help="Run this many plans at once, each on its own cluster. The program must then use no fixed port or file. "
        "Default: up to 4, if cores are idle and the program is seen to allow it.",
    ),
]


async def chaos_explore(
    output: Output,
    words: Words = None,
    setup: Setup = None,
    serve: Serve = None,
    check: Check = None,
    invariant: Invariant = None,
    faults: Faults = None,
    rerun: Annotated[
        bool, typer.Option("--rerun", help="Run the command again after it fails or is killed, as its recovery.")
    ] = False,
    strict: Strict = False,
    ignore: Ignore = None,
    budget: Budget = None,
    timeout: Timeout = None,
    env: Env = None,
    preload: Preload = None,
    no_preload: NoPreload = False,
    thorough: Thorough = False,
    require_complete: RequireComplete = False,
    resume: Resume = None,
    source: Sources = None,
    shard: Shard = None,
    jobs: Jobs = None,
    fail_fast: Annotated[bool, typer.Option("--fail-fast", help="Stop at the first finding.")] = False,
    accepted: Accepted = None,
    out: Out = None,
    standard_ports: StandardPorts = False,
    aws_fallback: AwsFallback = "",
    isolate: Isolate = False,
    port: Ports = None,
    allow_host_servers: AllowHostServers = False,
    redelivered: Redelivered = None,
) -> int:
    """Try every fault at every kind of request of your program, and explain what broke.

    This runs COMMAND without faults on a fresh cluster and records its requests. It then runs it again for each lost
    reply, error, crash and race that could happen at one of them. With --serve, it also sends each HTTP request that
    writes twice at once, and at once with other requests to the same data.

    The exit code is 0 if nothing was found, 1 if there are findings, and 2 if the program fails without faults, sends
    no request, no plan was judged, or the budget ended before each fault was tried once.
    """
    from tenfold.extensions.explorer.explore.command.session import (
        ExploreOptions,
        build_explored_experiment,
        explore,
        print_report,
    )
    from tenfold.extensions.explorer.runtime.experiment import ExploreRules
    from tenfold.extensions.explorer.runtime.guarding import guard_fresh_cluster
    from tenfold.extensions.explorer.runtime.options import Options

    program = Options(
        words or (),
        timeout=timeout,
        setup=setup,
        serve=serve,
        check=check,
        invariant=invariant,
        env=env or (),
        standard_ports=standard_ports,
        aws_fallback=aws_fallback,
        isolation=parse_isolation(isolate, port, allow_host_servers),
    )
    modules = tuple(module.strip() for module in preload.split(",")) if preload is not None else ()
    ignored, sources, routes = tuple(ignore or ()), tuple(source or ()), tuple(redelivered or ())
    rules = ExploreRules(rerun, strict, ignored, faults, modules, thorough, no_preload, sources, routes)
    options = ExploreOptions(program, rules, budget, jobs, fail_fast, out, accepted, require_complete, resume, shard)
    experiment = build_explored_experiment(options)
    guard_fresh_cluster(experiment, jobs or 1)
    return print_report(await explore(experiment, options), output)
