"""The shard database: failure isolation, size and time limits, migrations, deltas and lock fairness."""

import random
from types import SimpleNamespace

import pytest

from tenfold.client.queue import build_queue_op
from tenfold.cluster.errors import Code, TenfoldError
from tenfold.node.engines.database.deltas import DELTA_HEADER, PAGE_BYTES, ZERO_PAGE, DeltaMismatch, encode
from tenfold.node.engines.database.machine import DatabaseMachine
from tenfold.node.engines.database.pages import HEADER, PAGE_KEY, AppliedPages
from tenfold.node.engines.database.vfs import PageFile
from tenfold.node.engines.queue import store
from tenfold.proto.gen.queue_pb2 import QueueOp, QueueQuery, QueueStates
from tenfold.proto.gen.txn_pb2 import Txn, TxnCommand, TxnResult, TxnResults
from tests.node.engines.database.store_world import MemoryView, StoreWorld

ENTRY_BYTES = 100_000
LOCKING_OP = build_queue_op(QueueOp.DELETE, "q", id=1, receives=1)


class Notes:
    """An application that stores each operation's token as a note, and then runs the token's entry in BEHAVIOURS."""

    commit = 0

    def __init__(self, database):
        self.sql = database.execute
        self.sql("CREATE TABLE IF NOT EXISTS note(text BLOB)")

    def advance_migrations(self):
        """There are none."""

    def note_rollback(self):
        """Nothing is kept in memory."""

    def run(self, op, now_ms):
        self.sql("INSERT INTO note VALUES(?)", (op.token,))
        return BEHAVIOURS.get(op.token, lambda sql: TxnResult())(self.sql)

    def query(self, request, now_ms):
        return request.read(self.sql)


def query(machine, view, read):
    """Call `read(sql)` as a query."""
    return machine.query(SimpleNamespace(wait_ms=0, read=read), view, 1)


class Panic(BaseException):
    """Like the exception from a panic in a Rust library, which is not an Exception."""


def fail(error):
    raise error


ENDLESS = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i+1 FROM n) SELECT count(*) FROM n"
INSERT_LARGE_ROW = "INSERT INTO note VALUES(randomblob(200000))"
BEHAVIOURS = {
    b"refused": lambda sql: fail(TenfoldError(Code.CONDITION_FAILED, "no", found=3)),
    b"mistake": lambda sql: fail(ValueError("half a character: \ud800")),
    b"panic": lambda sql: fail(Panic()),
    b"sql": lambda sql: sql("INSERT INTO nowhere VALUES(1)"),
    b"rolls back": lambda sql: sql("ROLLBACK"),
    b"no answer": lambda sql: b"bytes",
    b"endless": lambda sql: sql(ENDLESS).fetchall(),
    b"too much": lambda sql: sql(INSERT_LARGE_ROW) and TxnResult(),
    b"touches too much": lambda sql: sql("INSERT INTO note VALUES(zeroblob(17000000))") and TxnResult(),
    b"answers too much": lambda sql: TxnResult(results=[bytes(ENTRY_BYTES)]),
}


class World:
    """A leader and a follower that run `Notes`."""

    def __init__(self, clock=None):
        self.leader = DatabaseMachine("notes", Notes, clock)
        self.follower = DatabaseMachine("notes", Notes)
        self.leader_view = MemoryView()
        self.follower_view = MemoryView()

    def run(self, *commands, until=float("inf")):
        requests = [TxnCommand(ops=[Txn(token=token) for token in command]) for command in commands]
        answers, delta = self.leader.run(requests, self.leader_view, 1, until, ENTRY_BYTES)
        if delta is not None:
            self.leader.take(delta, self.leader_view)
            self.follower.take(delta, self.follower_view)
            self.follower.check_invariants(self.follower_view)
        assert self.leader_view == self.follower_view and len(delta or b"") <= ENTRY_BYTES
        return [[op.code for op in TxnResults.FromString(answer.body).ops] for answer in answers]

    def run_to_end(self, *command, until=float("inf")):
        """Resend the operations that were not run, as a client does. Return all codes and the number of rounds."""
        codes, rounds = [], 0
        while len(codes) < len(command):
            ((*new_codes,),) = self.run(command[len(codes) :], until=until)
            assert new_codes
            codes += new_codes
            rounds += 1
        return codes, rounds

    def notes(self):
        rows = query(
            self.follower, self.follower_view, lambda sql: sql("SELECT text FROM note ORDER BY rowid").fetchall()
        )
        return [text for (text,) in rows]


@pytest.mark.long
@pytest.mark.parametrize("bad", BEHAVIOURS)
def test_failing_operation_affects_only_itself(bad):
    world = World()
    world.run([b"before"])
    (first, rejected, *others), _ = world.run_to_end(b"a", bad, b"b", b"c")
    assert rejected != Code.OK and {first, *others} == {Code.OK}
    assert world.run([b"after"]) == [[Code.OK]]
    assert world.notes() == [b"before", b"a", b"b", b"c", b"after"]


@pytest.mark.parametrize("bad", [ENDLESS, "SELECT * FROM nowhere", "DELETE FROM note"])
def test_failing_query_raises_an_error_and_leaves_the_database_usable(bad):
    world = World()
    world.run([b"a"])
    with pytest.raises(TenfoldError):
        query(world.follower, world.follower_view, lambda sql: sql(bad).fetchall())
    open_cursor = query(world.follower, world.follower_view, lambda sql: sql("SELECT text FROM note"))
    world.run([b"b"])
    assert world.notes() == [b"a", b"b"] and open_cursor is not None


def test_queries_validate_the_page_cache_only_after_a_commit(monkeypatch):
    locks = []
    monkeypatch.setattr(PageFile, "xLock", lambda _file, level: locks.append(level))
    world = World()
    notes = []
    for note in b"a", b"b", b"c":
        world.run([note])
        notes.append(note)
        assert world.notes() == notes
        locks.clear()
        assert world.notes() == notes and not locks


class Clock:
    """A clock that advances each time it is read."""

    def __init__(self, step=0.001):
        self.now, self.step = 0.0, step

    def monotonic(self):
        self.now += self.step
        return self.now

    def wall_ms(self):
        return 5000


def test_round_ends_at_its_deadline():
    world = World(Clock())
    answers = world.run(*([b"%d" % index] for index in range(100)), until=0.05)
    assert 1 < len(answers) < 60
    assert len(world.run([b"x"], [b"y"], until=0)) == 1
    assert len(world.notes()) == len(answers) + 1


def test_command_is_answered_in_part_when_time_runs_out():
    world = World(Clock())
    tokens = [b"%d" % index for index in range(100)]
    codes, rounds = world.run_to_end(*tokens)
    assert set(codes) == {Code.OK} and 3 < rounds < 50
    assert world.notes() == tokens


@pytest.mark.parametrize("count", [1, 4])
def test_endless_operations_block_the_node_for_little_more_than_half_a_second(count):
    """After one second, other nodes would take over."""
    world = World(Clock(0.01))
    world.run([b"before"])
    began = world.leader._now()
    ((first, *_),) = world.run([b"endless"] * count)
    assert first == Code.DEADLINE_PASSED
    assert 0.5 < world.leader._now() - began < 0.7


def test_slow_operation_succeeds_when_run_on_its_own():
    """The slow query reads the clock eight times, at 0.03 s each."""
    count = ENDLESS.replace("FROM n)", "FROM n WHERE i<25000)")
    BEHAVIOURS[b"long"] = lambda sql: sql(count).fetchall() and TxnResult()
    world = World(Clock(0.03))
    codes, _ = world.run_to_end(b"short", b"long", b"after")
    assert codes == [Code.OK] * 3


def test_operation_that_overflows_a_shared_entry_goes_into_the_next():
    BEHAVIOURS[b"large"] = lambda sql: sql("INSERT INTO note VALUES(randomblob(40000))") and TxnResult()
    world = World()
    codes, rounds = world.run_to_end(*[b"large"] * 5, b"too much", b"after")
    assert codes == [Code.OK] * 5 + [Code.INVALID_ARGUMENT, Code.OK]
    assert 3 <= rounds <= 6
    assert len(world.notes()) == 11, "a large operation writes two rows"


def test_snapshot_replaces_a_database_with_the_same_commit_number():
    """SQLite validates its page cache by a counter that two histories may share."""
    world, other = World(), World()
    for letter in b"abc":
        world.run([b"one %c" % letter])
        other.run([b"other %c" % letter])
    assert world.notes()[0] == b"one a"
    world.follower_view.clear()
    world.follower_view.update(other.follower_view)
    world.follower.load(world.follower_view)
    assert world.notes() == other.notes()


def test_unapplied_commits_are_discarded_on_a_change_of_leader():
    world = World()
    world.run([b"applied"])
    commands = [TxnCommand(ops=[Txn(token=b"lost")])]
    world.leader.run(commands, world.leader_view, 1)
    world.leader.reset()
    assert not world.leader.pending_bytes
    world.run([b"next"])
    assert world.notes() == [b"applied", b"next"]


def test_sql_takes_time_and_randomness_from_the_node():
    statement = "SELECT random(), hex(randomblob(4)), unixepoch('now')"
    rows = set()
    for _ in range(2):
        machine = DatabaseMachine("notes", Notes, Clock(), random.Random(7))
        rows.add(query(machine, MemoryView(), lambda sql: sql(statement).fetchone()))
    assert len(rows) == 1 and rows.pop()[2] == 5


def test_old_database_gets_the_tables_of_new_stores(monkeypatch):
    monkeypatch.setattr("tenfold.node.engines.database.database.STORE_NAMES", frozenset())
    world = StoreWorld("queue")
    world.txn(Txn(step=Txn.SETTLE, id=b"old"))
    monkeypatch.undo()
    world.leader.reset()
    world.follower.reset()
    queue_query = QueueQuery(queue="q")
    assert QueueStates.FromString(world.ask(queue_query)).queues[0].ready == 0, "no leader has created the tables yet"
    world.run(QueueOp(kind=QueueOp.SEND, queue="q", body=b"new"))
    assert QueueStates.FromString(world.ask(queue_query)).queues[0].ready == 1
    monkeypatch.setattr(store.Store, "changes", (*store.Store.changes, "CREATE TABLE more(a)"))
    world.leader.reset()
    world.run(QueueOp(kind=QueueOp.SEND, queue="q", body=b"newer"))
    assert QueueStates.FromString(world.ask(queue_query)).queues[0].ready == 2
    assert world.leader.reader(world.leader_view).sql("SELECT * FROM more").fetchall() == []


def error_of(world, ask):
    """Return the code and the message of the error that the caller sees."""
    with pytest.raises(TenfoldError) as raised:
        ask(world)
    return raised.value.code, raised.value.message


REQUESTS = (
    lambda world: raise_if_rejected(world.run(QueueOp(kind=QueueOp.SEND, queue="q", body=b"b"))),
    lambda world: world.ask(QueueQuery(queue="q")),
)


def raise_if_rejected(result):
    if result.code:
        raise TenfoldError(Code(result.code), result.message)


@pytest.mark.parametrize("ask", REQUESTS)
@pytest.mark.parametrize(
    ("changed_attributes", "reason"),
    [
        ({"changes": (*store.Store.changes, "CREAT TABLE more(a)")}, 'SQLError: near "CREAT": syntax error'),
        (
            {"schema": store.Store.schema.replace("settings BLOB", "settings BLOB, more INTEGER")},
            "ValueError: the table queue was created with a different `schema`; restore `schema` and add a migration",
        ),
    ],
)
def test_store_that_does_not_match_its_tables_reports_the_reason(monkeypatch, ask, changed_attributes, reason):
    world = StoreWorld("queue")
    REQUESTS[0](world)
    for name, value in changed_attributes.items():
        monkeypatch.setattr(store.Store, name, value)
    world.leader.reset()
    world.follower.reset()
    code, message = error_of(world, ask)
    assert code is Code.UNKNOWN_CAPABILITY and "node.log" in message
    assert message.startswith(f"service 'queue' cannot be used on this node: {reason}")
    assert {replica.unusable for replica in (world.leader, world.follower)} == {
        "",  # The other replica has not opened a connection since the reset.
        f"service 'queue' cannot be used: {message.partition(': ')[2].partition('; see node.log')[0]}",
    }
    monkeypatch.undo()
    monkeypatch.setattr(store.Store, "schema", store.Store.schema.replace("settings BLOB", "settings  BLOB"))
    world.leader.reset()
    REQUESTS[0](world)


@pytest.mark.long
@pytest.mark.parametrize("ask", REQUESTS)
def test_internal_error_names_its_store(monkeypatch, ask):
    for method in ("send", "answer"):
        monkeypatch.setattr(store.Store, method, lambda *_: fail(NameError("no one")))
    assert error_of(StoreWorld("queue"), ask) == (Code.INTERNAL, "queue: NameError: no one")


def test_delta_round_trip():
    """Covers pages that changed slightly, heavily or not at all, and new pages."""
    rng = random.Random(1)
    for size in (0, 1, 5, 15, 16, 100):
        old = [rng.choice((ZERO_PAGE, rng.randbytes(PAGE_BYTES))) for _ in range(size)]
        new = {number * 3: bytearray(image) for number, image in enumerate(old)}
        for image in new.values():
            for _ in range(rng.choice((0, 1, 3, 60))):
                index, length = rng.randrange(PAGE_BYTES), rng.randrange(300)
                image[index : index + length] = rng.randbytes(length)[: PAGE_BYTES - index]
        new = {number: bytes(image) for number, image in new.items()}
        delta = encode(0, 1, 300, old, new)
        follower = MemoryView({b"p" + PAGE_KEY.pack(number): image for number, image in zip(new, old, strict=True)})
        follower[b"h"] = HEADER.pack(300, 0)
        other = MemoryView(follower)
        AppliedPages(follower).apply(delta, follower)
        stored_pages = {b"p" + PAGE_KEY.pack(number): page for number, page in new.items() if any(page)}
        assert follower == {b"h": HEADER.pack(300, 1)} | stored_pages
        other |= {key: rng.randbytes(PAGE_BYTES) for key in list(other)[:1] if size}
        try:
            AppliedPages(other).apply(delta, other)
        except DeltaMismatch:
            continue  # The replica has detected that its old pages differ.
        assert other == follower


@pytest.mark.parametrize(("last_commit", "message"), [(7, "checksum mismatch"), (6, "follows commit 7")])
def test_a_diverged_replica_rejects_a_delta(last_commit, message):
    """The error is not an AssertionError, because `python -O` would remove the check."""
    page = random.Random(1).randbytes(PAGE_BYTES)
    delta = encode(7, 8, 1, [page], {0: page})
    replica = MemoryView({b"h": HEADER.pack(1, last_commit), b"p" + PAGE_KEY.pack(0): page[::-1]})
    before = dict(replica)
    with pytest.raises(DeltaMismatch, match=message):
        AppliedPages(replica).apply(delta, replica)
    assert replica == before


@pytest.mark.parametrize(("pages", "bytes_max"), [(15, 1000), (1000, 20_000)])
def test_small_changes_to_many_pages_give_a_small_delta(pages, bytes_max):
    rng = random.Random(1)
    old = [rng.randbytes(PAGE_BYTES) for _ in range(pages)]
    new = {number: image[:100] + b"new" + image[103:] for number, image in enumerate(old)}
    assert len(encode(0, 1, len(old), old, new)) < bytes_max


def test_first_page_is_only_in_a_delta_that_changes_it():
    leader_view, reader_view = MemoryView(), MemoryView()
    leader = DatabaseMachine("notes", Notes)
    reader = DatabaseMachine("notes", Notes)
    for count, has_first_page in enumerate([True, False, False], 1):
        _, delta = leader.run([TxnCommand(ops=[Txn(token=b"note")])], leader_view, 0)
        reader.take(delta, reader_view)
        leader.take(delta, leader_view)
        assert (delta[DELTA_HEADER.size :][:4] == PAGE_KEY.pack(0)) is has_first_page
        assert query(reader, reader_view, lambda sql: sql("SELECT count(*) FROM note").fetchall()) == [(count,)]


@pytest.mark.parametrize("waited_for", [True, False])
def test_contended_lock_is_not_retaken_in_the_batch_that_releases_it(waited_for):
    """Otherwise a client that keeps writing one row would starve all others."""
    world = StoreWorld("queue")
    first, other, second = (Txn(step=Txn.PREPARE, id=txn_id, ops=[LOCKING_OP]) for txn_id in (b"1", b"o", b"2"))
    assert not world.txn(first).code
    assert not waited_for or world.txn(other).blocker.id == b"1"
    (ran,), _ = world.leader.run([TxnCommand(ops=[Txn(step=Txn.FINISH, id=b"1"), second])], world.leader_view, 0)
    assert TxnResults.FromString(ran.body).ops[1].HasField("blocker") is waited_for
    (ran,), _ = world.leader.run([TxnCommand(ops=[other])], world.leader_view, 0)
    assert TxnResults.FromString(ran.body).ops[0].HasField("blocker") is not waited_for


def test_lock_reservation_ends_with_a_batch_that_writes_nothing():
    """A rejection undoes the first attempt, and the retry may write nothing, so the commit number repeats."""
    world = StoreWorld("queue")
    world.txn(Txn(step=Txn.SETTLE, id=b"tables"))
    aborted, other = (Txn(step=Txn.PREPARE, id=txn_id, ops=[LOCKING_OP]) for txn_id in (b"1", b"o"))
    rejected = Txn(ops=[build_queue_op(QueueOp.SEND, "absent", body=b"refused", known=True)])
    commands = [TxnCommand(ops=[txn]) for txn in (aborted, other, Txn(step=Txn.FINISH, id=b"1"), rejected)]
    world.leader.run(commands, world.leader_view, 0)
    (ran,), _ = world.leader.run([TxnCommand(ops=[other])], world.leader_view, 0)
    assert not TxnResults.FromString(ran.body).ops[0].code
