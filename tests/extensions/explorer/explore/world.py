"""Programs, services and a gate in memory, so that whole searches run in virtual time.

A program is a coroutine function that gets a `Client`. The scheduler, its driver and the search are the real ones.
"""

import asyncio
import copy
import itertools
import random
import uuid
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, field

from tenfold.chaos.selftest.sim.runtime import loop
from tenfold.client.dump import Contract, Record
from tenfold.cluster.faults.rule import Rule
from tenfold.extensions.explorer.explore.planning.agenda import Scope
from tenfold.extensions.explorer.explore.runs import Run
from tenfold.extensions.explorer.explore.search import Search, Settings
from tenfold.extensions.explorer.gating.driver import Driver
from tenfold.extensions.explorer.gating.pacing import EXTRA_WAIT_S
from tenfold.extensions.explorer.gating.waiting_work import UsualWaits
from tenfold.extensions.explorer.runtime.experiment import ExploreRules
from tenfold.extensions.explorer.runtime.process_run import Failure, ProcessRun
from tenfold.extensions.explorer.runtime.selection import parse_selection
from tenfold.proto.gen.trace_pb2 import TracedReply, TracedRequest

LATENCY_S = 0.001
OFFERED = [Rule(kind, protocol="redis").to_message() for kind in ("error", "throttle", "lose-reply")]
READS = ("GET", "GetItem", "SELECT", "ListObjectsV2", "SMEMBERS", "LRANGE")


class Rejected(ConnectionError):
    """The service has answered with the injected error or throttle, which is the exception's argument."""


class ServiceError(Exception):
    """An effect raises this if the service itself refuses the request. The arguments are a code and a message."""


def failure(name):
    return Failure(ProcessRun(name, "", 0, 0, "exited", 1), f"the {name} exited with code 1")


@dataclass
class Data:
    """The contents of all services."""

    keys: dict = field(default_factory=dict)
    expiring: set = field(default_factory=set)
    rows: list = field(default_factory=list)
    """The records of all services but Redis."""
    hidden: list = field(default_factory=list)
    """The messages that were received and not deleted."""

    def records(self):
        keys = [
            Record("redis", "db0", key, value, Contract.EPHEMERAL if key in self.expiring else Contract.EXACT)
            for key, value in self.keys.items()
            if value != []
        ]
        return copy.deepcopy([*keys, *self.rows, *self.hidden])

    def table(self, name):
        return [record.value for record in self.rows if record.resource == name]

    def enqueue(self, queue, body):
        self.rows.append(Record("sqs", queue, "", body, Contract.AT_LEAST_ONCE))


class Client:
    """One execution of a process, with a client for each service. `attempts` is how often it tries a call."""

    failure = ""

    def __init__(self, world, process, name):
        self.world, self.process, self.name = world, process, name
        self.attempts = world.program.attempts
        self.task = None

    def is_concurrent(self):
        return self.world.program.has_tasks

    @asynccontextmanager
    async def killed(self):
        self.task.cancel()
        yield
        self.world.start(self.process, self.name)

    async def call(
        self, protocol, op, resources, arguments, effect, *, shape="", keys=(), may_block=False, expire=None
    ):
        """Run `effect` as a request. It returns the result, and None if it has found or changed nothing."""
        text = " ".join(map(str, (op, *resources, *arguments)))
        call_id = str(next(self.world.ids)) if self.world.program.has_call_ids else ""
        for attempt in range(self.attempts):
            message = TracedRequest(
                id=next(self.world.ids),
                client=self.name,
                protocol=protocol,
                operation=op,
                resources=resources,
                keys=resources if protocol == "redis" else keys,
                shape=shape or op,
                summary=text,
                digest=text.encode(),
                call_id=call_id,
                is_write=op not in READS,
                may_block=may_block,
                faults=OFFERED,
            )
            try:
                return await asyncio.shield(self.world.serve(self, message, effect, expire))
            except ConnectionError:
                if attempt == self.attempts - 1:
                    raise
                await asyncio.sleep(0.01)

    async def get(self, key):
        return await self.call("redis", "GET", [key], [], lambda data: data.keys.get(key))

    async def set(self, key, value, *, nx=False, xx=False, ex=False):
        def effect(data):
            if (nx and key in data.keys) or (xx and key not in data.keys):
                return None
            data.keys[key] = value
            (data.expiring.add if ex else data.expiring.discard)(key)
            return "OK"

        def expire(data):
            return data.keys.get(key) == value and data.keys.pop(key)

        shape = "SET" + " NX" * nx + " XX" * xx + " EX" * bool(ex)
        return await self.call("redis", "SET", [key], [value], effect, shape=shape, expire=ex == "lease" and expire)

    async def incr(self, key, amount=1):
        def effect(data):
            data.keys[key] = data.keys.get(key, 0) + amount
            return data.keys[key]

        return await self.call("redis", "INCRBY", [key], [amount], effect)

    async def delete(self, key):
        return await self.call("redis", "DEL", [key], [], lambda data: data.keys.pop(key, None))

    async def push(self, key, value):
        def effect(data):
            data.keys.setdefault(key, []).append(value)
            return len(data.keys[key])

        return await self.call("redis", "RPUSH", [key], [value], effect)

    async def move(self, source, target):
        def effect(data):
            if data.keys.get(source):
                data.keys.setdefault(target, []).append(data.keys[source].pop(0))
                return data.keys[target][-1]

        return await self.call("redis", "BLMOVE", [source, target], [], effect, may_block=True)

    async def write(self, service, op, resource, value, key=""):
        """Store a record, which replaces one with the same key."""

        def effect(data):
            data.rows = [row for row in data.rows if not key or (row.resource, row.key) != (resource, key)]
            data.rows.append(Record(service, resource, key, value))
            return "ok"

        return await self.call(service, op, [resource], [key, value], effect)

    async def insert(self, table, row, key=""):
        return await self.write("postgres", "INSERT", table, row, key)

    async def update(self, table, key, row):
        return await self.write("postgres", "UPDATE", table, row, key)

    async def select(self, table, shape=""):
        return await self.call("postgres", "SELECT", [table], [], lambda data: data.table(table) or None, shape=shape)

    async def send(self, queue, body):
        return await self.call("sqs", "SendMessage", [queue], [body], lambda data: data.enqueue(queue, body) or "ok")

    async def receive(self, queue):
        received = []

        def effect(data):
            received[:] = [row for row in data.rows if row.resource == queue][:1]
            for row in received:
                data.rows.remove(row)
                data.hidden.append(row)
                return row.value

        def expire(data, rows=received):
            if rows and rows[0] in data.hidden:
                data.hidden.remove(rows[0])
                data.rows.append(rows[0])
                return True

        return await self.call("sqs", "ReceiveMessage", [queue], [], effect, may_block=True, expire=expire)

    async def acknowledge(self, queue, body):
        def effect(data):
            for row in data.hidden:
                if row.value == body:
                    data.hidden.remove(row)
                    break
            return "ok"

        return await self.call("sqs", "DeleteMessage", [queue], [], effect)

    async def pause(self, seconds):
        """Let virtual time pass, as a program does that sleeps or computes."""
        await asyncio.sleep(seconds)

    def new_id(self):
        return str(uuid.UUID(int=self.world.random.getrandbits(128)))


@dataclass(eq=False)
class Program:
    """`workers` maps the name of each replica, such as `worker.1`, to its code. They restart after a failure."""

    command: object = None
    workers: dict = field(default_factory=dict)
    setup: object = None
    check: object = None
    invariant: object = None
    attempts: int = 3
    has_tasks: bool = False
    has_call_ids: bool = False
    runs: list = field(default_factory=list)
    """The plan and the pacing of each run so far."""
    usual_waits: UsualWaits = field(default_factory=UsualWaits)

    async def run(self, plan, pacing):
        self.runs.append((plan, pacing))
        return await World(self, plan, pacing).perform()


class Checkpoint:
    """Saves some attributes of a world."""

    def __init__(self, world, *names):
        self._world = world
        self._saved = copy.deepcopy({name: getattr(world, name) for name in names})

    async def undo(self, branch):
        if branch.written_protocols:
            vars(self._world).update(copy.deepcopy(self._saved))

    async def discard(self):
        self._saved = None


class World:
    """The gate, the actors and the services of one run."""

    is_ready = True

    def __init__(self, program, plan, pacing):
        self.program, self.pacing = program, pacing
        self.data = Data()
        self.ids = itertools.count(1)
        self.random = random.Random(len(program.runs))
        self.driver = Driver(plan, self, pacing)
        self.run = Run(plan, self.driver.trace, shortcuts=pacing.shortcuts)
        self._clients = {}
        self._senders = {}
        self._decisions = {}
        self._holdings = {}
        self._requests = []

    def sender_of(self, message):
        return self._senders.pop(message.id)

    def is_busy(self):
        return False

    def decide(self, decision):
        self._decisions.pop(decision.id).set_result(decision)

    async def expire(self, request_ids):
        return [name for name, expire in map(self._holdings.get, request_ids) if expire(self.data)]

    def serve(self, client, message, effect, expire):
        self._requests.append(asyncio.ensure_future(self._serve(client, message, effect, expire)))
        self._requests[-1].add_done_callback(lambda task: task.cancelled() or task.exception())
        return self._requests[-1]

    async def _serve(self, client, message, effect, expire):
        await asyncio.sleep(LATENCY_S)
        self._senders[message.id] = client
        decision = await self._ask(self.driver.on_request, message)
        fault = decision.fault.kind
        if decision.drop or fault in ("error", "throttle"):
            self.driver.on_reply(self, TracedReply(id=message.id, outcome=fault or "dropped", fault=fault))
            raise Rejected(fault) if fault else ConnectionError
        try:
            result = copy.deepcopy(effect(self.data))
        except ServiceError as error:
            self.driver.on_reply(self, TracedReply(id=message.id, outcome=error.args[0], summary=error.args[-1]))
            raise
        reply = TracedReply(id=message.id, outcome="ok", summary=str(result), fault=fault, is_miss=result is None)
        reply.is_empty = result is None and message.may_block
        if expire and result is not None:
            reply.holdings.append(f"the claim on {message.resources[0]}")
            self._holdings[message.id] = reply.holdings[0], expire
        if decision.hold_reply:
            decision = await self._ask(self.driver.on_reply, reply)
        else:
            self.driver.on_reply(self, reply)
        if decision.drop or fault:
            raise ConnectionError
        return result

    async def _ask(self, report, message):
        answer = self._decisions[message.id] = asyncio.get_running_loop().create_future()
        report(self, message)
        return await answer

    def start(self, process, name):
        client = self._clients[name] = Client(self, process, name)
        client.task = asyncio.ensure_future(self._execute(client))

    async def _execute(self, client):
        try:
            await (self.program.workers.get(client.name) or self.program.command)(client)
        except ConnectionError:
            client.failure = "exited with code 1"
            if client.name == "command":
                self.run.gave_up = failure("command")
            else:
                await asyncio.sleep(0.05)
                self.start(client.process, client.name)

    async def perform(self):
        program, run, driver = self.program, self.run, self.driver
        if program.setup:
            program.setup(self.data)
        run.initial_data = self.data.records()
        async with driver.running():
            for name in [*program.workers, *(["command"] if program.command else [])]:
                self.start(name.partition(".")[0], name)
            driver.note_start()
            while program.command and not self._clients["command"].task.done():
                await asyncio.wait([self._clients["command"].task])
                await driver.finish_faults()
            if program.workers:
                with suppress(TimeoutError):
                    await asyncio.wait_for(driver.wait_until_quiet(), 60)
            driver.note_end()
            self._verify()
            if run.violation and self._has_workers() and not self.pacing.has_extra_wait:
                with suppress(TimeoutError):
                    await asyncio.wait_for(driver.wait_until_quiet(EXTRA_WAIT_S), EXTRA_WAIT_S)
            if run.plan:
                run.awaited_keys = program.usual_waits.unusual_keys(run.data or (), run.trace)
            else:
                program.usual_waits.learn(run.data or (), run.trace)
            is_invariant = run.violation is not None and run.violation.run.name == "invariant"
            run.may_catch_up = bool(run.awaited_keys) and self._has_workers() and not is_invariant
            if self._has_workers():
                run.commands = [ProcessRun("worker", "", 0, 0, "stopped", None)]
            for task in [*(client.task for client in self._clients.values()), *self._requests]:
                task.cancel()
        return run

    def _has_workers(self):
        return any(not client.task.done() for client in self._clients.values())

    def _verify(self):
        program, run = self.program, self.run
        run.data = self.data.records()
        if program.invariant and not program.invariant(self.data):
            run.violation = failure("invariant")
        elif program.check and not run.gave_up and not program.check(self.data):
            run.violation = failure("check")


def in_virtual_time(work):
    return loop.run(loop.SimLoop(0, permute=False), work)


def explore(
    program, faults=None, *, jobs=1, host=None, strict=False, thorough=False, journal=None, scope=None, **settings
):
    """Return the finished exploration of a program, which may also be just its command."""
    program = program if isinstance(program, Program) else Program(program)
    processes = {name.partition(".")[0] for name in program.workers}
    crashable = processes | ({"command"} if program.invariant else set())
    settings = Settings(
        parse_selection(faults, [*processes, "command"], crashable, ["payments"], settings.pop("redelivered", ())),
        ExploreRules(strict=strict),
        has_check=program.check is not None,
        has_invariant=program.invariant is not None,
        scope=scope or Scope(thorough),
        **{"budget_s": 1e6} | settings,
    )

    async def search():
        search = Search(
            [host.first] if host else [program] * jobs, settings, lambda _: None, journal=journal, host=host
        )
        await search.explore()
        return search.exploration

    return in_virtual_time(search())


def rules(exploration):
    """Return the names of the excuses that were made."""
    return {entry.excuse.rule for entry in exploration.excused.values()}
