"""Transactions over the databases of several shards, the same for all layers.

A transaction is prepared in every shard but one: its operations are tried, and what they touch is locked under its id. The last
shard, its home, runs its own share at once and records the decision with it. The others finish later, by whoever comes by.

Laws: a layer's operation reads and writes only what it locks, so it does the same when it is run again in the end. What the
home shard says of an id it says for ever; who has waited too long makes it say "aborted".
"""

from __future__ import annotations

import importlib
import pkgutil
from collections.abc import Callable, Iterable, Sequence
from typing import Any, TypeVar

import structlog

from tenfold.cluster.errors import Code, TenfoldError, invalid
from tenfold.node.sql.layer import TABLES, Layer, bring_up
from tenfold.proto.gen.txn_pb2 import Intent, Txn, TxnAnswer, TxnOp, TxnQuery, TxnResult, TxnResults

T = TypeVar("T")

log = structlog.get_logger("sql")

LEFT_MAX = 100
LEFT_BYTES = 1 << 20
"""Of what is put off: with one more it still fits a request."""
PREPARED_MAX = 256
WRITTEN_MAX = 8 << 20
"""Operations, and bytes of rows, in each shard of a transaction over several: what is prepared must surely fit an entry when it is finished."""
KEPT_MS = 900_000
"""A decision is told for longer than any call can be on its way, or any reader have an intent in mind."""
WHY_MAX = 300
"""Characters of what is wrong with a layer."""
STEPS = tuple(f"_{name.lower()}" for name, _ in Txn.Step.items())


LAYERS = importlib.import_module("tenfold.node.layers")  # they stand on this module
NAMES = frozenset(info.name for info in pkgutil.iter_modules(LAYERS.__path__))
"""A layer is a module in `node/layers`. They are imported when a database is opened, so a cluster without one does without them."""


class Txns:
    """A layer of node/sql/machine.py, under all others."""

    schema = """
        CREATE TABLE intent(id BLOB PRIMARY KEY, home INTEGER, time_ms INTEGER, ops BLOB) WITHOUT ROWID;
        CREATE TABLE lock(key BLOB, id BLOB, home INTEGER, shared INTEGER, PRIMARY KEY(key, id)) WITHOUT ROWID;
        CREATE TABLE decision(id BLOB PRIMARY KEY, committed INTEGER, time_ms INTEGER, shards BLOB, result BLOB) WITHOUT ROWID;
        CREATE INDEX decision_time ON decision(time_ms);
        CREATE TABLE outbox(number INTEGER PRIMARY KEY AUTOINCREMENT, op BLOB);
        CREATE TABLE inbox(shard INTEGER PRIMARY KEY, number INTEGER)"""
    result, refusal = TxnResults, TxnResult

    def __init__(self, database: Any) -> None:
        self.sql = database.execute
        self.commit = 0
        """The number of the transaction under way: what it writes has this version."""
        self.promised = False
        """What is run was committed in another shard, or prepared here: a layer must not refuse it for what has changed since."""
        self.news: set[tuple[str, bytes]] = set()
        """Layers and keys of which somebody may get something by `look` now."""
        self.puts: list[tuple[str, bytes, bytes]] = []
        """Operations that are of no layer but of another machine: they go into the same entry."""
        self.came: list[tuple[str, bytes]] = []
        """Those from which somebody has taken what there was."""
        self.written = 0
        """Bytes of large rows since a transaction began; layers add theirs."""
        self.layers: dict[str, Layer] = {}
        self._met: set[bytes] = set()  # what is prepared, and has been in somebody's way
        self._freed: dict[bytes, Intent] = {}  # the locks of such, in the commit that has finished them
        self._freed_in = 0
        self._unusable: dict[str, str] = {}  # and why
        self.sql("CREATE TABLE IF NOT EXISTS layer(name TEXT PRIMARY KEY, number INTEGER) WITHOUT ROWID")
        bring_up(database, "txn", Txns)
        tables = dict(self.sql(TABLES))
        for name in sorted(NAMES):
            try:
                layer = importlib.import_module(f"{LAYERS.__name__}.{name}").Layer
                bring_up(database, name, layer, tables)
                self.layers[name] = layer(database)
            except Exception as error:  # the others do without it
                self._unusable[name] = f"{type(error).__name__}: {error}"[:WHY_MAX]
                log.error("a layer cannot be used", layer=name, exc_info=error)

    def layer(self, name: str) -> Layer:
        if name not in self.layers:
            why = self._unusable.get(name, "it has none of this name")
            told = f"layer {name!r} cannot be used on this node: {why}; node.log in the folder of the node says more"
            raise TenfoldError(Code.UNKNOWN_CAPABILITY, told)
        return self.layers[name]

    @property
    def unusable(self) -> str:
        return "; ".join(f"layer {name!r} cannot be used: {why}" for name, why in self._unusable.items())

    def run(self, txn: Txn, now_ms: int) -> TxnResult:
        step: Callable[[Txn, int], TxnResult] = getattr(self, STEPS[txn.step])
        return step(txn, now_ms)

    def put_off(self, op: TxnOp) -> None:
        """For another shard, after this is committed: once, and in this order."""
        row = op.SerializeToString()
        self.written += len(row)
        self.sql("INSERT INTO outbox(op) VALUES(?)", (row,))

    # -- the steps -----------------------------------------------------------------------------------------------------

    def _run(self, txn: Txn, now_ms: int) -> TxnResult:
        if txn.id and self.sql("SELECT 1 FROM decision WHERE id=?", (txn.id,)).fetchone():
            return TxnResult(code=Code.TRANSACTION_ABORTED, message="somebody has waited for it too long")
        if txn.token and (row := self.sql("SELECT result FROM decision WHERE id=?", (txn.token,)).fetchone()):
            return TxnResult.FromString(row[0])
        if (blocker := self._blocker(txn.ops)) is not None:
            return TxnResult(code=Code.TRANSACTION_CONFLICT, blocker=blocker)
        result = TxnResult(results=self.do(txn.ops, now_ms), said=txn.said)
        if txn.id:
            shards = Txn(shards=txn.shards).SerializeToString()
            self.sql("INSERT INTO decision VALUES(?,1,?,?,?)", (txn.id, now_ms, shards, b""))
        if txn.token:
            self.sql("INSERT INTO decision VALUES(?,1,?,?,?)", (txn.token, now_ms, b"", result.SerializeToString()))
            self.sql(  # as many go as come, and a few more
                "DELETE FROM decision WHERE id IN (SELECT id FROM decision WHERE time_ms<? AND shards=x'' LIMIT 4)",
                (now_ms - KEPT_MS,),
            )
        result.committed = True  # by this very call, and not by an earlier one with its token
        return result

    def _prepare(self, txn: Txn, now_ms: int) -> TxnResult:
        if (blocker := self._blocker(txn.ops)) is not None:
            return TxnResult(code=Code.TRANSACTION_CONFLICT, blocker=blocker)
        if len(txn.ops) > PREPARED_MAX:
            raise invalid("ops", f"{len(txn.ops)} in one of several shards, at most {PREPARED_MAX}")
        self.sql("SAVEPOINT tried")
        self.written, put = 0, len(self.puts)
        results = self.do(txn.ops, now_ms)
        if self.written > WRITTEN_MAX:
            raise invalid("ops", f"they write {self.written} bytes in one of several shards, at most {WRITTEN_MAX}")
        self.sql("ROLLBACK TO tried; RELEASE tried")
        del self.puts[put:]
        ops = Txn(ops=txn.ops).SerializeToString()
        self.sql("INSERT INTO intent VALUES(?,?,?,?)", (txn.id, txn.home, now_ms, ops))
        for key, shared in self._locks(txn.ops):
            self.sql(
                "INSERT INTO lock VALUES(?,?,?,?) ON CONFLICT DO UPDATE SET shared=min(shared, excluded.shared)",
                (key, txn.id, txn.home, shared),
            )
        return TxnResult(results=results)

    def _finish(self, txn: Txn, now_ms: int) -> TxnResult:
        row = self.sql("SELECT time_ms, ops, home FROM intent WHERE id=?", (txn.id,)).fetchone()
        if row is not None:  # nobody has done it yet
            self.sql("DELETE FROM intent WHERE id=?", (txn.id,))
            ops = Txn.FromString(row[1]).ops
            for key, _ in self._locks(ops):
                self.sql("DELETE FROM lock WHERE key=? AND id=?", (key, txn.id))
            if txn.id in self._met:
                self._met.discard(txn.id)
                self._freed = self._freed if self._freed_in == self.commit else {}
                self._freed |= {key: Intent(id=txn.id, home=row[2]) for key, _ in self._locks(ops)}
                self._freed_in = self.commit
            if txn.committed:
                self._keep_word(ops, row[0])
        return TxnResult()

    def _settle(self, txn: Txn, now_ms: int) -> TxnResult:
        self.sql("INSERT INTO decision VALUES(?,0,?,?,?) ON CONFLICT DO NOTHING", (txn.id, now_ms, b"", b""))
        return TxnResult(committed=self.sql("SELECT committed FROM decision WHERE id=?", (txn.id,)).fetchone()[0])

    def _forget(self, txn: Txn, now_ms: int) -> TxnResult:
        self.sql("DELETE FROM decision WHERE id=?", (txn.id,))
        return TxnResult()

    def _send(self, txn: Txn, now_ms: int) -> TxnResult:
        if (blocker := self._blocker(txn.ops)) is not None:
            return TxnResult(code=Code.TRANSACTION_CONFLICT, blocker=blocker)
        row = self.sql("SELECT number FROM inbox WHERE shard=?", (txn.home,)).fetchone()
        last = row[0] if row is not None else 0
        self._keep_word([op for number, op in zip(txn.numbers, txn.ops, strict=True) if number > last], now_ms)
        self.sql("INSERT OR REPLACE INTO inbox VALUES(?,?)", (txn.home, max(last, *txn.numbers)))
        return TxnResult()

    def _sent(self, txn: Txn, now_ms: int) -> TxnResult:
        self.sql("DELETE FROM outbox WHERE number<=?", (txn.numbers[0],))
        return TxnResult()

    # -- inside --------------------------------------------------------------------------------------------------------

    def do(self, ops: Sequence[TxnOp], now_ms: int) -> list[bytes]:
        results: list[bytes] = []
        name, layer = "", None
        for op in ops:
            try:
                if op.layer != name:
                    name = op.layer
                    layer = self.layer(name) if name in NAMES else None
                if layer is not None:
                    results.append(layer.run(op, now_ms, self))
                    continue
            except TenfoldError as error:
                told = error.details | {"failed": len(results)}
                raise TenfoldError(error.code, error.message, **told) from None
            except BaseException as error:
                error.add_note(name)
                raise
            self.written += len(op.body)
            self.puts.append((name, op.key, op.body))
            results.append(b"")
        return results

    def _keep_word(self, ops: Sequence[TxnOp], now_ms: int) -> None:
        self.promised = True
        try:
            self.do(ops, now_ms)
        finally:
            self.promised = False

    def _locks(self, ops: Sequence[TxnOp]) -> Iterable[tuple[bytes, bool]]:
        for op in ops:
            if op.layer in NAMES:
                yield from self.layer(op.layer).locks(op)
            else:  # of another machine, which asks nobody here: it is locked against transactions alone
                yield b"%s\0%s" % (op.layer.encode(), op.key), False

    def _blocker(self, ops: Sequence[TxnOp]) -> Intent | None:
        """A lock that somebody waits for is not taken again in the commit that frees it: else its holder's next transaction would always be first."""
        if self._freed and self._freed_in == self.commit:
            for key, _ in self._locks(ops):
                if key in self._freed:
                    return self._freed[key]
        if self.sql("SELECT 1 FROM lock LIMIT 1").fetchone() is None:
            return None
        for key, shared in self._locks(ops):
            held = self.sql("SELECT id, home FROM lock WHERE key=? AND NOT (shared AND ?) LIMIT 1", (key, shared))
            if row := held.fetchone():
                self._met.add(row[0])
                return Intent(id=row[0], home=row[1])
        return None

    # -- on any replica ------------------------------------------------------------------------------------------------

    def look(self, query: TxnQuery, now_ms: int, most: int) -> tuple[int, int]:
        return _named(query.op.layer, self.layer(query.op.layer).look, query.op, now_ms, most)

    def query(self, query: TxnQuery, now_ms: int) -> TxnAnswer:
        answer = TxnAnswer()
        if query.kind == TxnQuery.LAYER:
            layer = self.layer(query.op.layer)
            answer.body = _named(query.op.layer, layer.query, query.op, now_ms)
            span = layer.span(query.op)
            found = self.sql("SELECT DISTINCT id, home FROM lock WHERE key>=? AND key<=? AND NOT shared", span)
            answer.intents.extend(Intent(id=id, home=home) for id, home in found)
            return answer
        if query.kind == TxnQuery.STATE:
            found = self.sql("SELECT * FROM decision WHERE id=?", (query.op.key,))
            intents = self.sql("SELECT id, home FROM intent WHERE id=?", (query.op.key,))
        else:
            found = self.sql("SELECT * FROM decision WHERE time_ms<? LIMIT ?", (now_ms - KEPT_MS, LEFT_MAX))
            intents = self.sql("SELECT id, home FROM intent LIMIT ?", (LEFT_MAX,))
            room = LEFT_BYTES
            for number, op in self.sql("SELECT number, op FROM outbox ORDER BY number"):
                if room < 0 or len(answer.numbers) == LEFT_MAX:
                    answer.more = True
                    break
                room -= len(op)
                answer.numbers.append(number)
                answer.put_off.append(TxnOp.FromString(op))
        answer.intents.extend(Intent(id=id, home=home) for id, home in intents)
        for id, committed, _, shards, result in found:
            answer.decisions.add(id=id, committed=committed, shards=Txn.FromString(shards).shards, result=result)
        return answer


def _named(layer: str, call: Callable[..., T], *args: Any) -> T:
    """What it raises bears the layer's name as a note, by which `machine.py` tells it."""
    try:
        return call(*args)
    except BaseException as error:
        error.add_note(layer)
        raise
