"""The state of a Redis client's connection, and the registry of all connections of a node.

The engine executes the commands on keys. A durable database is replicated to disk by one Raft group, and the other
databases are caches whose keys are spread over all nodes. A client logs in either as the cluster's owner, who may do
everything, or with a named credential, which has limited rights.
"""

import asyncio
from collections import Counter
from collections.abc import Callable, Mapping
from functools import cached_property

from tenfold.cluster.access.credential import Credential
from tenfold.cluster.limits import DEFAULT
from tenfold.node.access.revocation import RevocationWatch
from tenfold.node.access.table import OWNER_NAMES, secrets_match
from tenfold.node.engines.cache.commands.spec import Command
from tenfold.node.engines.cache.durable.forwarding import Session
from tenfold.node.engines.cache.engine import CacheEngine
from tenfold.node.engines.cache.reply import Context, PendingReply
from tenfold.node.engines.cache.resp import RESP3, Result, array, decode, encode
from tenfold.node.engines.cache.scripting.cache import ScriptCache
from tenfold.node.faults.hook import RequestHook
from tenfold.node.faults.ticket import Origin
from tenfold.node.protocols.redis.channels import Channels
from tenfold.node.protocols.redis.errors import wrong_password
from tenfold.node.protocols.redis.monitors import Monitors
from tenfold.node.protocols.redis.muting import Muting
from tenfold.node.protocols.redis.slow_subscribers import SlowSubscribers
from tenfold.node.protocols.redis.stream import RespStream
from tenfold.node.protocols.redis.tally import CommandTally
from tenfold.node.protocols.redis.tracker import Tracker

EARLIER_REPLIES_POLL_S = 0.001
SERIAL_STEP_NS = 100_000
"""The serial number in a client's id follows the clock in steps of this length, so a restart cannot repeat one."""


class Clients:
    """The connections of this node, and what they share.

    `hook` injects faults and holds the credentials, and `tally` counts commands for the metrics.
    """

    def __init__(self, engine: CacheEngine, hook: RequestHook) -> None:
        self.hook = hook
        self.tally = CommandTally(hook.counters)
        self._engine = engine
        self.connections: dict[int, Connection] = {}  # by id
        self.trackers: dict[Connection, Tracker] = {}
        self.on_tracker_disconnected: Callable[[Connection, Tracker], None] = lambda connection, tracker: None
        self._last_serial = 0
        self.started_at = engine.env.monotonic()
        self.run_id = engine.env.random.randbytes(20).hex()
        self.monitors = Monitors()
        self.slow_subscribers = SlowSubscribers()
        self.closed_totals: Counter[str] = Counter()
        """The sums of `Connection.totals` over the connections that have ended, plus the native commands."""
        self.rate_sample = (self.started_at, 0)
        """The time and the number of commands from which INFO computes the current rate."""

    def new_id(self) -> int:
        """Return an id that no other node uses, and that this node has not used before a restart.

        The id combines a serial number with the node's position among the cluster's members.
        """
        self._last_serial = max(self._last_serial + 1, self._engine.env.steady_clock.wall_ns() // SERIAL_STEP_NS)
        members = [member.node for member in self._engine.env.map.current.members]
        member_index = members.index(self._engine.env.node_id) if self._engine.env.node_id in members else 0
        return self._last_serial * DEFAULT.nodes_max + member_index


class Connection:
    """One client, as the functions of commands see it. `stream` carries its requests and replies."""

    def __init__(
        self,
        engine: CacheEngine,
        clients: Clients,
        channels: Channels,
        scripts: ScriptCache,
        commands: Mapping[bytes, Command],
    ) -> None:
        self.stream = RespStream(engine, clients.hook, clients.tally)
        self.engine = engine
        self.hook = clients.hook
        self.commands = commands
        """The commands that are implemented on the connection instead of in the engine, by name."""
        self.clients = clients
        self.channels = channels
        self.scripts = scripts
        self.session = Session(engine.forwarder)
        """Sends this client's commands to the leaders of durable databases."""
        self.context = Context()
        """The client's RESP version (`proto`) and its selected database (`db`)."""
        self.authenticated = not engine.env.secret  # A cluster without a secret needs no login.
        self.may_log_in = True
        """False if the protocol is not enabled. The port then exists only for the links of other nodes."""
        self.credential: Credential | None = None
        """The named credential that the client has logged in with. None for the cluster's owner."""
        self._revocation = RevocationWatch(self.close)
        self.id = clients.new_id()
        self.name = b""
        self.library: dict[bytes, bytes] = {}
        """The attributes from CLIENT SETINFO."""
        self.connected_at = engine.env.monotonic()
        self.queued: list[list[bytes]] | None = None
        """The commands since MULTI. None outside a transaction."""
        self.queue_failed = False
        """Whether a command was refused since MULTI, which makes EXEC fail."""
        self.watched: dict[int, dict[bytes, int]] = {}
        """The watched keys by database, each with the token from WATCH by which EXEC detects that it has changed."""
        self.monitoring: asyncio.Task[None] | None = None
        """After MONITOR, the task that sends this client the commands of the others."""
        self.tracker: Tracker | None = None
        """Set while CLIENT TRACKING is on."""
        self.muting: Muting | None = None
        """Set while CLIENT REPLY turns replies off."""
        self.is_running_kill = False
        """True while this client's CLIENT KILL runs, which may match the client itself."""
        self.is_quitting = False
        """Set by `close_after_reply`. Further commands are then ignored."""
        self._blocking_reply: PendingReply | None = None

    @property
    def durable(self) -> bool:
        """Whether the selected database is a durable one."""
        return self.engine.env.is_durable(self.context.db)

    @property
    def blocked(self) -> bool:
        """Whether the client is waiting in a blocking command."""
        return self._blocking_reply is not None and self._blocking_reply.reply is None

    @cached_property
    def origin(self) -> Origin:
        """Who the client is, for fault rules and traces."""
        return Origin.of(self.stream.transport)

    def address(self, side: str) -> bytes:
        """Return HOST:PORT of the client if `side` is "peername", or of this node if it is "sockname"."""
        host, port = (self.stream.transport.get_extra_info(side) or ("", 0))[:2]  # An IPv6 address has two more fields.
        return f"{host}:{port}".encode()

    def totals(self) -> dict[str, int]:
        """Return what this connection adds to the counters of INFO."""
        return {
            "total_connections_received": 1,
            "total_commands_processed": self.stream.command_count,
            "total_net_input_bytes": self.stream.received_bytes,
            "total_net_output_bytes": self.stream.sent_bytes,
        }

    def on_connected(self) -> None:
        self.clients.connections[self.id] = self

    def on_disconnected(self) -> None:
        """Unregister the client, add up its counters, and end its subscriptions and its session."""
        self.clients.connections.pop(self.id, None)
        if self.tracker is not None:
            self.clients.on_tracker_disconnected(self, self.tracker)
        self.clients.slow_subscribers.forget(self.stream.transport)
        self.stop_tracking()
        self.clients.closed_totals.update(self.totals())
        self._revocation.follow(None)
        self.channels.forget(self)
        self.session.disconnected()

    def close(self) -> None:
        """Close the connection without waiting for the replies to running commands."""
        self.stream.close()

    def close_after_reply(self) -> None:
        """Ignore further commands, and close the connection once the earlier ones are answered."""
        self.is_quitting = True
        self.stream.stop_parsing()
        self.stream.closing = True

    def reset(self) -> None:
        """Put the connection back into the state of a new one. It keeps its id and the attributes from SETINFO."""
        self.channels.unsubscribe_all(self)
        self.stop_tracking()
        self.muting = None
        if self.monitoring is not None:
            self.monitoring.cancel()
            self.monitoring = None
        self.queued = None
        self.watched = {}
        self.name = b""
        self.context = Context()
        self._revocation.follow(None)
        self.credential = None
        self.authenticated = not self.engine.env.secret

    def stop_tracking(self) -> None:
        self.tracker = None
        self.clients.trackers.pop(self, None)

    def begin_blocking(self, reply: PendingReply) -> None:
        """Record that the client is blocked until `reply` arrives. If it has stopped sending, disconnect it."""
        self._blocking_reply = reply
        if self.stream.closing:  # The client may be gone, and then an element must not be popped for it.
            self.session.disconnected()
            asyncio.get_running_loop().call_soon(self.close)

    def authenticate(self, user: bytes, secret: bytes) -> None:
        """Log the client in, or raise RedisError with WRONGPASS.

        The owner's user names, which include `default`, need the cluster's secret. Any other user must be a credential
        that this node has already loaded, and needs that credential's secret.

        Replacing the secret closes the connection. A cluster without a secret accepts any login and ignores it.
        """
        owner_secret = self.engine.env.host.settings.secret
        if not owner_secret:
            return
        name = user.decode(errors="replace")
        credential = self.hook.credentials.cached(name)
        expected = owner_secret if credential is None else credential.secret
        is_known_user = credential is not None or name in OWNER_NAMES
        if not is_known_user or not secrets_match(expected, secret.decode("latin-1")):
            raise wrong_password()
        self.log_in_as(credential)
        self._revocation.follow(credential or self.hook.credentials.cluster_secret)

    def log_in_as(self, credential: Credential | None) -> None:
        """Give a client that has proved its identity the rights of `credential`, or with None those of the owner."""
        self.credential = credential
        self._revocation.follow(credential)
        self.authenticated = True

    async def query(self, *args: bytes) -> Result:
        """Run a command on keys for this client, and return its decoded RESP3 reply. Raises RedisError.

        In a durable database it goes through the client's session, and otherwise through the engine.
        """
        if self.durable:
            return decode(await self.session.command(self.context._replace(proto=RESP3), *args))
        return await self.engine.router.query(self.context, list(args))

    async def wait_for_earlier_replies(self) -> None:
        """Wait until the replies to the commands before the current one have arrived, or the connection has ended."""
        while not self.stream.ended:
            # The last pending reply is that of the current command. Pushed messages may follow it.
            earlier = [reply for reply in self.stream.replies if isinstance(reply, PendingReply)][:-1]
            if all(reply.reply is not None for reply in earlier):
                return
            await asyncio.sleep(EARLIER_REPLIES_POLL_S)

    def push(self, *parts: bytes | int | None) -> None:
        """Send a Pub/Sub message."""
        self.send_unasked(self.encode_push(*parts))

    def encode_push(self, *parts: Result) -> bytes:
        message = array([encode(part, self.context.proto) for part in parts])
        return b">" + message[1:] if self.context.proto == RESP3 else message  # A push has another type marker.

    def send_unasked(self, message: bytes, *, is_urgent: bool = False) -> None:
        """Send a message that is not the reply to a command, or disconnect a client that is too far behind.

        It follows the outstanding replies, unless it is urgent.
        """
        transport = self.stream.transport
        if unsent_bytes := transport.get_write_buffer_size():
            self.clients.slow_subscribers.note_unsent(transport, unsent_bytes)
            if transport.is_closing():
                return
        (self.stream.replies.appendleft if is_urgent else self.stream.replies.append)(message)
        self.stream.schedule_flush()
