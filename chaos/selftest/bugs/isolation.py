"""Planted bugs in the isolation of transactions, at least one for each list-append workload."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial

from tenfold.chaos.selftest.bugs.patch import collect_bugs, plant
from tenfold.client.transaction import BufferedOp, ItemAddress, Transaction
from tenfold.cluster.ports import ReadView
from tenfold.extensions.cassandra.protocols.cassandra import commits
from tenfold.extensions.cassandra.protocols.cassandra.rows import RowView
from tenfold.extensions.graph.engine import transaction as graph
from tenfold.extensions.graph.engine.worker_pool import Worker
from tenfold.extensions.items.engine.store import RowKey, Store
from tenfold.extensions.mongodb.engine import changes, staging
from tenfold.extensions.mongodb.engine.collection import Collection
from tenfold.extensions.zookeeper.engine import tree
from tenfold.node.engines.cache.durable.execution import Executor
from tenfold.node.engines.database.base import CallContext
from tenfold.node.engines.kv import machine as kv
from tenfold.proto.gen.items_pb2 import ItemOp, ItemResult, ItemTable
from tenfold.proto.gen.kv_pb2 import KvCompare
from tenfold.proto.gen.mongodb_pb2 import MongoView
from tenfold.proto.gen.zookeeper_pb2 import ZkRequest

ROW_LISTS = "tenfold.extensions.postgres.checks.append_postgres.workload:RowLists"
ORIGINAL_READ_AND_WRITE = Store._read_and_write
ORIGINAL_COMPARISON_HOLDS = kv.KvMachine._comparison_holds
ORIGINAL_IS_UNCHANGED = Executor.is_unchanged
ORIGINAL_OPEN_VIEW = staging.TransactionView.__init__

plant_in_processes = partial(plant, needs_processes="The simulator has no workload for the transactions of this API.")


@plant(Transaction, "_add_version_check", workload="append")
def only_first_reads_are_validated(transaction: Transaction, address: ItemAddress, check: BufferedOp) -> None:
    """A transaction commits although it read an item as absent and then as present."""
    transaction._version_checks.setdefault(address, check)


@plant(Store, "_read_and_write", workload="append")
def absence_is_not_validated(
    store: Store, op: ItemOp, key: RowKey, settings: ItemTable, call: CallContext
) -> ItemResult:
    """A transaction commits although an item that it read as absent exists by now."""
    if op.version == 0:
        op.ClearField("version")
    return ORIGINAL_READ_AND_WRITE(store, op, key, settings, call)


@plant_in_processes(Store, "_read_and_write", workload="append_dynamodb")
def condition_checks_always_pass(
    store: Store, op: ItemOp, key: RowKey, settings: ItemTable, call: CallContext
) -> ItemResult:
    """Only the items that a transaction writes have their conditions tested."""
    if op.kind == ItemOp.CHECK:
        op.ClearField("condition")
    return ORIGINAL_READ_AND_WRITE(store, op, key, settings, call)


@plant_in_processes(kv.KvMachine, "_comparison_holds", workload="append_kv")
def keys_always_count_as_absent(machine: kv.KvMachine, compare: KvCompare, view: ReadView) -> bool:
    """A comparison with version 0 holds for an existing key too."""
    requires_absence = compare.target == KvCompare.VERSION_EQUAL and compare.version == 0
    return requires_absence or ORIGINAL_COMPARISON_HOLDS(machine, compare, view)


@plant_in_processes(commits, "_are_met", workload="append_cassandra")
def batches_test_one_condition(checks: Sequence[commits._Check], rows: dict[bytes, RowView]) -> bool:
    """A batch is applied if its last condition holds."""
    return commits._is_met(checks[-1], rows[checks[-1].sort])


@plant_in_processes(tree, "_check_version", workload="append_zookeeper")
def multi_skips_checks(request: ZkRequest, version: int) -> None:
    """The expected version of a znode is ignored."""


@plant_in_processes(Executor, "is_unchanged", workload="append_redis")
def watch_misses_changes(executor: Executor, key: bytes, token: int) -> bool:
    """Each EXEC runs if its watched keys exist, even if they were created or changed after WATCH."""
    return executor.space.exists(key) or ORIGINAL_IS_UNCHANGED(executor, key, token)


@plant_in_processes(staging.TransactionView, "__init__", workload="append_mongodb")
def snapshots_show_later_writes(
    self: staging.TransactionView, collection: Collection, view: MongoView, stage: int
) -> None:
    """Each command of a MongoDB transaction reads the latest commits instead of the snapshot."""
    ORIGINAL_OPEN_VIEW(self, collection, view, stage)
    self._snapshot = changes.end_position(collection.sql)


@plant_in_processes(graph.Transaction, "_move_to_current_state", workload="append_graph")
async def graph_replays_are_not_compared(transaction: graph.Transaction, worker: Worker) -> None:
    """A transaction moves on to a newer graph although its earlier queries have other results there."""
    transaction._start_over(await worker.catch_up(transaction.graph, transaction._graphs.storage))
    for query, _ in transaction._history:
        await transaction._execute(worker, query)


@plant_in_processes(ROW_LISTS, "begin_statement", workload="append_postgres")
def postgres_reads_committed(lists: object) -> str:
    """The client asks for READ COMMITTED, because no bug can be planted in Postgres itself."""
    return "begin isolation level read committed"


BUGS = collect_bugs(vars())
