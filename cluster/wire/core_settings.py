"""The settings of gRPC's C core in Tenfold's own processes. A program that imports the client keeps its own.

The core reads them from the environment when `grpc` is first imported. Values that are already set take precedence.

The name on which a server listens is resolved with getaddrinfo, like those that channels connect to (resolver.py).

Logging is turned off. The core otherwise writes a line to stderr for every fork (gRPC is never used after one), every
GOAWAY and every port in use. All of these also reach Python as exceptions.

The event engine is turned off where gRPC allows it, which excludes a server's connections. It hands each read and write
to its own threads, which compete for the GIL. On grpcio 1.85, the older poller cost a third less CPU per message.

gRPC ignores a setting that it no longer knows, so a test checks each one.
"""

from collections.abc import Mapping, MutableMapping

from tenfold.cluster.assertions import restore_optimize

SETTINGS = {
    "GRPC_DNS_RESOLVER": "native",
    "GRPC_ENABLE_FORK_SUPPORT": "0",
    "GRPC_VERBOSITY": "NONE",
    "GRPC_EXPERIMENTS": "-event_engine_client,-event_engine_for_all_other_endpoints,-event_engine_callback_cq",
}
ADDED_VARIABLE = "TENFOLD_GRPC_SETTINGS"
"""Lists the settings that came from Tenfold and not from the user."""


def add_core_settings(environment: MutableMapping[str, str]) -> None:
    if missing := [name for name in SETTINGS if name not in environment]:
        environment.update({name: SETTINGS[name] for name in missing})
        environment[ADDED_VARIABLE] = " ".join(missing)


def without_core_settings(environment: Mapping[str, str]) -> dict[str, str]:
    """Return an environment as it was before `add_core_settings` and `hide_optimize`, for a user's program."""
    added = {ADDED_VARIABLE, *environment.get(ADDED_VARIABLE, "").split()}
    original = {name: value for name, value in environment.items() if name not in added}
    restore_optimize(original)
    return original
