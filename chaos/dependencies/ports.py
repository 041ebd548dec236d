"""The ports of an experiment's dependencies. They outlast its runs, so every run gets the same environment."""

from __future__ import annotations

import socket
from collections.abc import AsyncIterator, Mapping
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from pathlib import Path

from tenfold.chaos.dependencies.dependency import Dependency
from tenfold.chaos.dependencies.proxy import Proxy
from tenfold.chaos.dependencies.tcp_proxy import TcpProxy
from tenfold.cluster.local.cluster_file import HOST
from tenfold.cluster.security.closed_clients import delay_closes


class DependencyPorts:
    def __init__(self, dependencies: Mapping[str, Dependency]) -> None:
        self._dependencies = dependencies
        self._listeners = {name: socket.create_server((HOST, 0)) for name in dependencies}
        for listener in self._listeners.values():
            delay_closes(listener)  # A client may send and close before its user has been identified.
        self.variables = {
            dependency.variable: dependency.value_for(f"{HOST}:{self._listeners[name].getsockname()[1]}")
            for name, dependency in dependencies.items()
        }

    def close(self) -> None:
        for listener in self._listeners.values():
            listener.close()

    @asynccontextmanager
    async def serving(self, scratch: Path) -> AsyncIterator[Mapping[str, Proxy]]:
        """Run new proxies during the block. The stubs write their calls to the directory `scratch`."""
        proxies = {name: _create_proxy(name, dependency, scratch) for name, dependency in self._dependencies.items()}
        async with AsyncExitStack() as stack:
            for name, proxy in proxies.items():
                _discard_backlog(self._listeners[name])
                await stack.enter_async_context(proxy.serving(self._listeners[name].dup()))
            yield proxies


def _create_proxy(name: str, dependency: Dependency, scratch: Path) -> Proxy:
    # Most experiments have no dependency, and need not wait for aiohttp to load.
    from tenfold.chaos.dependencies.http_upstream import ForwardingProxy
    from tenfold.chaos.dependencies.recording_stub import RecordingStub

    if dependency.stub is not None:
        return RecordingStub(name, dependency, scratch / f"{name}.jsonl")
    return ForwardingProxy(name, dependency) if dependency.is_http else TcpProxy(name, dependency)


def _discard_backlog(listener: socket.socket) -> None:
    """Close the connections that the previous run left waiting."""
    listener.setblocking(False)
    with suppress(BlockingIOError):
        while True:
            listener.accept()[0].close()
