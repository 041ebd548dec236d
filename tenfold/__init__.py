"""Tenfold: a replicated, sharded cluster of Python processes.

`Client` and `SyncClient` connect to a cluster. `LocalCluster` and `SyncLocalCluster` start one on this host. Failed
operations raise `TenfoldError` or one of its subclasses. `main` runs the `tenfold` command.

The classes are imported on first use, so that importing this package does not load gRPC.
"""

import atexit
import gc
import os
import sys
from collections.abc import Sequence
from importlib import import_module
from pathlib import Path
from typing import TYPE_CHECKING, Any

from tenfold.cluster.version import __version__ as __version__

if TYPE_CHECKING:
    import typer

    from tenfold.client.blob.events import BlobEvent
    from tenfold.client.client import Client
    from tenfold.client.core.deliveries import Delivery
    from tenfold.client.kv.results import (
        BatchResult,
        Compare,
        CompareAndDelete,
        CompareAndSet,
        Condition,
        Delete,
        Get,
        Increment,
        KvItem,
        KvValue,
        Put,
    )
    from tenfold.client.kv.watch import Change, WatchEvent
    from tenfold.client.lock.arguments import LockOptions
    from tenfold.client.queue.operations import Message
    from tenfold.client.sync import SyncClient
    from tenfold.client.sync_cluster import SyncLocalCluster
    from tenfold.client.transaction import Transaction
    from tenfold.cluster.errors import (
        Code,
        Compacted,
        DeadlineExceeded,
        DeadlinePassed,
        Deadlock,
        InvalidArgument,
        LeaseLost,
        LockHeld,
        NotFound,
        Overloaded,
        PermissionDenied,
        PreconditionFailed,
        QueueFull,
        StaleToken,
        TenfoldError,
        Unauthenticated,
        Unavailable,
        UnknownOutcome,
        Unreachable,
        VersionMismatch,
    )
    from tenfold.cluster.formats.record_batches import Record
    from tenfold.cluster.local.local_cluster import LocalCluster

__all__ = [
    "BatchResult",
    "BlobEvent",
    "Change",
    "Client",
    "Code",
    "Compacted",
    "Compare",
    "CompareAndDelete",
    "CompareAndSet",
    "Condition",
    "DeadlineExceeded",
    "DeadlinePassed",
    "Deadlock",
    "Delete",
    "Delivery",
    "Get",
    "Increment",
    "InvalidArgument",
    "KvItem",
    "KvValue",
    "LeaseLost",
    "LocalCluster",
    "LockHeld",
    "LockOptions",
    "Message",
    "NotFound",
    "Overloaded",
    "PermissionDenied",
    "PreconditionFailed",
    "Put",
    "QueueFull",
    "Record",
    "StaleToken",
    "SyncClient",
    "SyncLocalCluster",
    "TenfoldError",
    "Transaction",
    "Unauthenticated",
    "Unavailable",
    "UnknownOutcome",
    "Unreachable",
    "VersionMismatch",
    "WatchEvent",
    "main",
]

_LAZY_EXPORTS = {
    "Client": "tenfold.client.client",
    "Delivery": "tenfold.client.core.deliveries",
    "BatchResult": "tenfold.client.kv.results",
    "Compare": "tenfold.client.kv.results",
    "CompareAndDelete": "tenfold.client.kv.results",
    "CompareAndSet": "tenfold.client.kv.results",
    "Condition": "tenfold.client.kv.results",
    "Delete": "tenfold.client.kv.results",
    "Get": "tenfold.client.kv.results",
    "Increment": "tenfold.client.kv.results",
    "KvItem": "tenfold.client.kv.results",
    "KvValue": "tenfold.client.kv.results",
    "Put": "tenfold.client.kv.results",
    "Change": "tenfold.client.kv.watch",
    "WatchEvent": "tenfold.client.kv.watch",
    "Message": "tenfold.client.queue.operations",
    "BlobEvent": "tenfold.client.blob.events",
    "Transaction": "tenfold.client.transaction",
    "LockOptions": "tenfold.client.lock.arguments",
    "SyncClient": "tenfold.client.sync",
    "SyncLocalCluster": "tenfold.client.sync_cluster",
    "Record": "tenfold.cluster.formats.record_batches",
    "LocalCluster": "tenfold.cluster.local.local_cluster",
}
"""The module of each exported class. All other exported names are errors, from `tenfold.cluster.errors`."""

TOOL_GROUPS = {"bench": "bench/cli.py", "chaos": "chaos/cli.py", "sim": "chaos/sim_cli.py"}
"""The modules of the command groups that belong to no service."""

COMPLETION_VARIABLE = "_TENFOLD_COMPLETE"
"""Set by the shell when it asks Typer for completions."""


def __getattr__(name: str) -> Any:
    """Import an exported class on first use (PEP 562)."""
    if name in __all__:
        try:
            return getattr(import_module(_LAZY_EXPORTS.get(name, "tenfold.cluster.errors")), name)
        except ImportError, NotImplementedError:  # another system may lack fcntl, or psutil may not support it
            from tenfold.cluster.local.host import require_linux

            require_linux()
            raise
    raise AttributeError(f"module {__name__!r} has no attribute {name!r}")


def __dir__() -> list[str]:
    return __all__


def main() -> None:
    """Run the `tenfold` command."""
    try:
        _run_command_line()
    except KeyboardInterrupt:  # It has come during the imports, before the command could handle it.
        sys.exit("error: interrupted")


def _run_command_line() -> None:
    """Import the command that the arguments name, run it, and exit.

    Garbage collection is off during imports, where it would take a fifth of the run time of a short command.
    `tenfold up` first starts the process that its nodes are forked from, so that both import their code at once.
    """
    gc.disable()
    _exit_unless_linux()
    from tenfold.cluster.assertions import require_assertions
    from tenfold.cluster.wire.core_settings import add_core_settings

    require_assertions()
    add_core_settings(os.environ)
    fork_server = None
    if sys.argv[1:2] == ["up"] and not {"--help", "-h"} & set(sys.argv):
        from tenfold.cluster.local.node_command import spawn_fork_server_for_up

        fork_server = spawn_fork_server_for_up(sys.argv[2:])
    from tenfold.client.cli.output import run_app

    app = compose(sys.argv[1:])
    gc.freeze()
    gc.enable()
    atexit.register(gc.freeze)
    sys.exit(run_app(app, name="tenfold", context_object=fork_server))


def _exit_unless_linux() -> None:
    """Exit with an error on other systems. Call this before importing the commands, which may fail there."""
    from tenfold.cluster.errors import TenfoldError
    from tenfold.cluster.local.host import require_linux

    try:
        require_linux()
    except TenfoldError as error:
        sys.exit(f"error: {error.message}")


def _find_groups() -> dict[str, Path]:
    """Return the path of each command group's module, in the order of the groups' names."""
    from tenfold.cluster import extensions

    paths = {name: extensions.ROOT / path for name, path in TOOL_GROUPS.items()}
    paths |= extensions.having(extensions.Part.COMMANDS, "__init__.py")
    return dict(sorted(paths.items()))


def _read_group_help(path: Path) -> str:
    """Return a group's help text without importing its module.

    The module's first line is a docstring such as "`tenfold kv`: read, write and watch keys."
    """
    with path.open(encoding="utf-8") as file:
        summary = file.readline().strip('"\n').partition("`: ")[2]
    return summary[:1].upper() + summary[1:]


def _import_group(path: Path) -> typer.Typer:
    """Import a group's module and return its `app`."""
    from tenfold.cluster.extensions import module_name

    app: typer.Typer = import_module(module_name(path)).app
    return app


def _create_root_app() -> typer.Typer:
    """Return the `tenfold` command with its --version option and no subcommands."""
    import typer

    from tenfold.client.cli.overview import CHOOSING_FAULTS
    from tenfold.client.cli.typer_classes import RootGroup

    app = typer.Typer(
        cls=RootGroup.with_extension_commands(""),
        epilog=CHOOSING_FAULTS,
        name="tenfold",
        help="Run a replicated, sharded cluster on this host, use its services, and test it under faults.",
        no_args_is_help=True,
    )

    def print_version(requested: bool) -> None:
        if requested:
            print(f"tenfold {__version__}")
            raise typer.Exit

    option = typer.Option(False, "--version", callback=print_version, is_eager=True, help="Print the version and exit.")
    # Typer takes the root command's options from the parameters of a callback, which has nothing else to do.
    app.callback()(lambda version=option: None)
    return app


def compose(arguments: Sequence[str], *, complete: bool = False) -> typer.Typer:
    """Build the command line.

    Only the group that `arguments` name is imported, so that commands start fast. `complete` and shell completion
    import all groups.
    """
    import typer

    from tenfold.client.cli.typer_classes import Group
    from tenfold.cluster.service_names import respell

    app = _create_root_app()
    groups = _find_groups()
    first_word = next((argument for argument in arguments if not argument.startswith("-") and argument != "help"), "")
    first_word = respell(first_word, groups)
    if first_word not in groups:
        from tenfold.client.cli.cluster import (
            dashboard,
            diagnostics,
            docs,
            explain,
            leaders,
            lifecycle,
            node_control,
            proxy,
            rebalance,
            replicas,
            reset,
            trace,
        )
        from tenfold.examples import command as example
        from tenfold.node.backup import commands as backup
        from tenfold.node.doctor import commands as doctor
        from tenfold.node.serve import commands as serve

        for module in (
            lifecycle,
            serve,
            node_control,
            rebalance,
            replicas,
            leaders,
            reset,
            backup,
            dashboard,
            trace,
            explain,
            proxy,
            diagnostics,
            doctor,
            example,
            docs,
        ):
            app.add_typer(module.app)
    import_all = complete or COMPLETION_VARIABLE in os.environ
    for name, path in groups.items():
        # An empty placeholder is enough to list a group in the help.
        group_app = _import_group(path) if import_all or name == first_word else typer.Typer()
        group_class = group_app.info.cls if isinstance(group_app.info.cls, type) else Group
        app.add_typer(group_app, name=name, cls=group_class, help=_read_group_help(path), no_args_is_help=True)
    return app
