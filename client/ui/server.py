"""The dashboard's HTTP server: the page, its files, and the JSON API that it calls.

Every request must carry the *token*, a random secret that is part of the dashboard's URL (see guard.py). The *monitor*
polls the nodes in the background, and each of its polls is a *sample*. An *action* is what a button of the page does.
"""

import asyncio
import secrets
import socket
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial
from http import HTTPStatus
from pathlib import Path

import msgspec
from aiohttp import web
from aiohttp.typedefs import Handler
from xxhash import xxh3_64_intdigest

from tenfold.client.core.tasks import cancel_and_wait
from tenfold.client.ui.actions import (
    Action,
    AnyAction,
    Heal,
    KillHolder,
    Rebalance,
    StartClients,
    StopClients,
    create_button,
)
from tenfold.client.ui.connection import Connection
from tenfold.client.ui.explanations import Get, Put, explain_request
from tenfold.client.ui.guard import REPORT_HEADERS, add_security_headers, require_token
from tenfold.client.ui.monitor import Monitor
from tenfold.client.ui.recent_requests import RecentRequests
from tenfold.client.ui.services import find_services
from tenfold.client.ui.services.page import Query
from tenfold.cluster.errors import Code, TenfoldError, invalid
from tenfold.cluster.explain.moves import explain_moves
from tenfold.cluster.explain.shard import explain_shard
from tenfold.cluster.faults.kinds import ENDPOINT_KINDS, Kind
from tenfold.cluster.faults.targets import PROTOCOL_NAMES, behaviours_of, operations_for
from tenfold.cluster.ring.ring import HASH_SPACE, positions_of, routing_key, shard_of

SERVICES = find_services()
STATIC_DIRECTORY = Path(__file__).parent / "static"
CONTENT_TYPES = {".css": "text/css", ".js": "text/javascript", ".svg": "image/svg+xml"}
TOKEN_BYTES = 24
REQUEST_BYTES_MAX = 64 * 1024
SHUTDOWN_TIMEOUT_S = 0.5
MOVES_LIFETIME_S = 2.0
"""Explaining moves counts the keys of every shard, so its result is reused for this long."""
STATUS_BY_CODE = {Code.INVALID_ARGUMENT: HTTPStatus.BAD_REQUEST, Code.CONDITION_FAILED: HTTPStatus.CONFLICT}
"""The HTTP status for an error code. Any other code gives 503: the cluster cannot serve the request now."""


class PollQuery(msgspec.Struct, forbid_unknown_fields=True):
    """The query of /api/state and /api/clients. `after` is the sequence number of the page's last update."""

    after: int = 0


class KeyQuery(msgspec.Struct, forbid_unknown_fields=True):
    """The query of /api/locate."""

    key: str


class ShardQuery(msgspec.Struct, forbid_unknown_fields=True):
    """The query of /api/shard."""

    shard: int


class Dashboard:
    """The handlers of all routes."""

    def __init__(self, connection: Connection) -> None:
        self.token = secrets.token_hex(TOKEN_BYTES)
        self.monitor = Monitor(connection)
        self.requests = RecentRequests(connection)
        self._connection = connection
        self._index = (STATIC_DIRECTORY / "index.html").read_text(encoding="utf-8").replace("{token}", self.token)
        self._files = {
            path.relative_to(STATIC_DIRECTORY).as_posix(): path.read_bytes()
            for path in STATIC_DIRECTORY.rglob("*")
            if path.suffix in CONTENT_TYPES
        }

    def create_app(self) -> web.Application:
        """Return the application with all routes. Every one of them requires the token."""
        middlewares = [require_token(self.token), _report_errors]
        app = web.Application(middlewares=middlewares, client_max_size=REQUEST_BYTES_MAX)
        app.on_response_prepare.append(add_security_headers)
        app.router.add_get("/", self._get_index)
        app.router.add_get("/static/{token}/{name:.+}", self._get_file)
        app.router.add_get("/report", self._get_report)
        app.router.add_get("/api/setup", self._get_setup)
        app.router.add_get("/api/state", self._get_state)
        app.router.add_get("/api/clients", self._get_clients)
        app.router.add_get("/api/requests", self._get_requests)
        app.router.add_get("/api/locate", self._locate_key)
        app.router.add_get("/api/positions", self._get_positions)
        app.router.add_get("/api/services/{service}", self._get_service_page)
        app.router.add_get("/api/shard", self._explain_shard)
        app.router.add_get("/api/moves", self._explain_moves)
        app.router.add_post("/api/explain", self._explain_request)
        app.router.add_post("/api/preview", self._preview_action)
        app.router.add_post("/api/actions", self._run_action)
        return app

    async def _get_index(self, request: web.Request) -> web.Response:
        """Return the page's HTML, with the token filled in."""
        return web.Response(text=self._index, content_type="text/html")

    async def _get_file(self, request: web.Request) -> web.Response:
        """Return one of the page's static files. Only those that were loaded at start-up are served."""
        name = request.match_info["name"]
        if name not in self._files:
            raise web.HTTPNotFound
        return web.Response(body=self._files[name], content_type=CONTENT_TYPES[Path(name).suffix], charset="utf-8")

    async def _get_report(self, request: web.Request) -> web.StreamResponse:
        """Return the report of the last run of the page's clients. Browsers do not follow a link to a local file."""
        if not (path := self._connection.clients.report_path):
            raise web.HTTPNotFound(text="There is no report. Start the clients, and stop them again.\n")
        return web.FileResponse(path, headers=REPORT_HEADERS)

    async def _get_setup(self, request: web.Request) -> web.Response:
        """Return what is constant while the dashboard runs: the services, the targets of faults, and buttons."""
        return _json_response(
            {
                "services": [{"name": name, "title": service.title} for name, service in SERVICES.items()],
                "faults": {kind.value: _fault_form(kind) for kind in Kind},
                "fault_targets": {kind.value: _fault_targets(kind) for kind in ENDPOINT_KINDS},
                "protocols": sorted(PROTOCOL_NAMES, key=lambda name: name != "native"),  # in the order of colours
                "rebalance": create_button(self._connection, "Rebalance", Rebalance()),
                "heal": create_button(self._connection, "Heal everything", Heal()),
                "start_clients": create_button(self._connection, "Start clients", StartClients()),
                "stop_clients": create_button(self._connection, "Stop clients", StopClients()),
                "kill_holder": create_button(self._connection, "Kill the holder", KillHolder()),
            }
        )

    async def _get_state(self, request: web.Request) -> web.Response:
        """Wait for the next sample, and return what has happened since the page's last poll."""
        query = msgspec.convert(_parameters(request), PollQuery, strict=False)
        self._connection.clients.note_poll()
        return _json_response(await self.monitor.wait_for_update(query.after))

    async def _get_clients(self, request: web.Request) -> web.Response:
        """Wait for the next figures of the clients that the page has started."""
        query = msgspec.convert(_parameters(request), PollQuery, strict=False)
        return _json_response(await self._connection.clients.wait_for_update(query.after))

    async def _get_requests(self, request: web.Request) -> web.Response:
        """Return the latest requests of clients, as `tenfold trace` lists them."""
        return _json_response(self.requests.read())

    async def _locate_key(self, request: web.Request) -> web.Response:
        """Return a key's shard, its hash, and its position on the hash ring from 0 to 1. This needs no running node.

        If the key has a Redis-style hash tag in braces, only that part is hashed, and it is returned as "tag".
        """
        key = msgspec.convert(_parameters(request), KeyQuery).key.encode()
        hashed_part = routing_key(key)
        key_hash = xxh3_64_intdigest(hashed_part)
        return _json_response(
            {
                "shard": shard_of(key, self._connection.cluster.settings.shards),
                "hash": f"{key_hash:016x}",
                "position": key_hash / HASH_SPACE,
                "tag": hashed_part.decode() if hashed_part != key else "",
            }
        )

    async def _get_positions(self, request: web.Request) -> web.Response:
        """Return each node's positions on the hash ring, from 0 to 1."""
        nodes = [sample.node for sample in self.monitor.sample.nodes]
        return _json_response({node: [position / HASH_SPACE for position in positions_of(node)] for node in nodes})

    async def _get_service_page(self, request: web.Request) -> web.Response:
        """Return the page of the service that the path names. The query selects an entry, a prefix and a cursor."""
        service = SERVICES.get(request.match_info["service"])
        if service is None:
            raise invalid("service", f"is unknown; choose from {', '.join(SERVICES)}")
        query = msgspec.convert(_parameters(request), Query)
        return _json_response(await service.browse(self._connection, query))

    async def _explain_shard(self, request: web.Request) -> web.Response:
        """Return the logs and elections of a shard."""
        shard = msgspec.convert(_parameters(request), ShardQuery, strict=False).shard
        explanation = await explain_shard(self.monitor.sample, self._connection.cluster.dial, shard)
        command = self._connection.command_line("explain", "shard", str(shard))
        return _json_response({"command": command, "explanation": explanation})

    async def _explain_moves(self, request: web.Request) -> web.Response:
        """Return the replicas that have moved to each node."""
        fetch = partial(explain_moves, self.monitor.sample, self._connection.cluster.dial, list(self.monitor.moves))
        arrivals = await self._connection.cached("moves", MOVES_LIFETIME_S, fetch)
        return _json_response({"command": self._connection.command_line("explain", "moves"), "nodes": arrivals})

    async def _explain_request(self, request: web.Request) -> web.Response:
        """Send a write or a read, and return its steps."""
        to_explain: Put | Get = msgspec.json.decode(await request.read(), type=Put | Get)
        return _json_response(await explain_request(self._connection, to_explain))

    async def _preview_action(self, request: web.Request) -> web.Response:
        """Return the command line of an action without running it."""
        action = await _read_action(request)
        return _json_response({"command": action.command_line(self._connection)})

    async def _run_action(self, request: web.Request) -> web.Response:
        """Run an action, and take a new sample even if it fails."""
        action = await _read_action(request)
        try:
            return _json_response({"result": await action.run(self._connection)})
        finally:
            self.monitor.sample_now()


def _fault_form(kind: Kind) -> dict[str, object]:
    """Return what the form shows for a kind of fault."""
    fields = [
        {"name": parameter.name, "label": parameter.label, "type": parameter.type.name, "initial": parameter.typical}
        for parameter in kind.spec.all_parameters
        if parameter.label
    ]
    behaviours = {
        protocol: [behaviour for behaviour in behaviours_of(protocol) if behaviour.fault is kind]
        for protocol in PROTOCOL_NAMES
    }
    return {"title": kind.spec.title, "effect": kind.spec.summary, "fields": fields, "behaviours": behaviours}


def _fault_targets(kind: Kind) -> dict[str, tuple[str, ...]]:
    """Return the operations that a kind of fault can affect, for each protocol that has it."""
    return {protocol: names for protocol in PROTOCOL_NAMES if (names := operations_for(kind, protocol))}


def _parameters(request: web.Request) -> dict[str, str]:
    """Return the query parameters without the token."""
    return {name: value for name, value in request.query.items() if name != "token"}


async def _read_action(request: web.Request) -> Action:
    """Decode the action in a request's body. Raises msgspec.DecodeError or InvalidArgument if it is malformed."""
    action: Action = msgspec.json.decode(await request.read(), type=AnyAction)
    return action


def _json_response(document: object, status: int = HTTPStatus.OK) -> web.Response:
    return web.Response(body=msgspec.json.encode(document), status=status, content_type="application/json")


@web.middleware
async def _report_errors(request: web.Request, handler: Handler) -> web.StreamResponse:
    """Turn bad input and errors of the cluster into `{"error": message}`."""
    try:
        return await handler(request)
    except msgspec.DecodeError as error:
        return _json_response({"error": str(error)}, HTTPStatus.BAD_REQUEST)
    except TenfoldError as error:
        return _json_response({"error": error.message}, STATUS_BY_CODE.get(error.code, HTTPStatus.SERVICE_UNAVAILABLE))


@asynccontextmanager
async def serve(connection: Connection, listener: socket.socket) -> AsyncIterator[str]:
    """Serve the dashboard on a listening socket until the block ends. Yield its URL, which contains the token."""
    dashboard = Dashboard(connection)
    runner = web.AppRunner(dashboard.create_app(), access_log=None, shutdown_timeout=SHUTDOWN_TIMEOUT_S)
    # The task group ends the block if the monitor fails, so that the page never shows a frozen cluster as live.
    async with AsyncExitStack() as stack, asyncio.TaskGroup() as tasks:
        stack.push_async_callback(connection.close)
        stack.push_async_callback(dashboard.requests.close)
        stack.push_async_callback(runner.cleanup)
        monitoring = tasks.create_task(dashboard.monitor.run())
        await dashboard.monitor.wait_for_update(0)  # The handlers need the first sample to know which nodes run.
        await runner.setup()
        await web.SockSite(runner, listener).start()
        host, port = listener.getsockname()
        yield f"http://{host}:{port}/?token={dashboard.token}"
        await cancel_and_wait([monitoring])
