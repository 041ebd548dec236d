"""A bank built from items, to test cross-shard transactions and the outbox.

Items are the documents of Tenfold's DynamoDB-style tables. A cross-shard transaction uses two-phase commit: the client
is the coordinator, and one participant, the primary shard, stores the decision. A shard's outbox holds the changes that
it has committed and still has to deliver to other shards.

One transaction per transfer updates the accounts, adds a ledger entry and sends a queue message, each in the shard of
its key. An index on the balance follows the accounts, mostly through the outbox.

A document has DynamoDB's format, in which `S` marks a string and `N` a number. In an operation, `when` is the
condition.
"""

import asyncio
import json
import random
from collections.abc import Mapping, Sequence
from functools import partial
from types import MappingProxyType
from typing import Any

from tenfold.chaos.selftest.checkers.bank import BANK_GUARANTEES, AccountState, check_bank
from tenfold.chaos.selftest.workloads.generic.bank import BankWorkload
from tenfold.chaos.selftest.workloads.generic.interface import WorkloadSpec
from tenfold.client.client import Client
from tenfold.client.queue import send_op
from tenfold.client.txn import Transactions
from tenfold.client.txn.requests import StepOutcome
from tenfold.cluster.access.transactions import ABORT_AFTER_S
from tenfold.extensions.items import client as items
from tenfold.extensions.items.attribute_values import Document
from tenfold.proto.gen.entry_pb2 import Fence
from tenfold.proto.gen.items_pb2 import Item, ItemIndex
from tenfold.proto.gen.txn_pb2 import Txn, TxnOp

INDEX = ItemIndex(table="bank/balance", attributes=["balance"], types=["N"], keys=["id"])
QUEUES = ("paid0", "paid1", "paid2")
READ_MODIFY_WRITE_SHARE = 0.5
"""The share of transfers that read the accounts first. The others update them in place."""
SWEEPS_MAX = 60
"""How often `read_ledgers` runs the maintenance before it reports work that never finishes."""
SWEEP_PAUSE_S = 0.5
STALL_S_MAX = 2 * ABORT_AFTER_S
"""The longest stall of a coordinator. Some stalled transactions are aborted by others, and some are not."""

FINAL_VISIBILITY_S = 3600
"""Long enough that the final read receives each message only once."""


class StallingCoordinator(Transactions):
    """A coordinator that sleeps between preparing the participants and committing at the primary."""

    def send(self, shard: int, txn: Txn, deadline: float, fences: Sequence[Fence] = ()) -> asyncio.Future[StepOutcome]:
        """Send a step, and delay it if it is the commit of a cross-shard transaction."""
        if txn.step != Txn.RUN or not txn.shards:  # That commit is a RUN step that lists the prepared shards.
            return super().send(shard, txn, deadline, fences)
        return asyncio.ensure_future(self._send_after_stall(shard, txn, deadline, fences))

    async def _send_after_stall(self, shard: int, txn: Txn, deadline: float, fences: Sequence[Fence]) -> StepOutcome:
        await asyncio.sleep(STALL_S_MAX * self._context.random.random())
        return await super().send(shard, txn, deadline, fences)


class ItemsBank:
    """The bank workload's `Bank`, on top of items and queues.

    The accounts are in the table `bank`, each with its `balance` and the `count` of the transfers that changed it. The
    names of the transfers are in the table `ledger` and in the queues.
    """

    def __init__(self, client: Client) -> None:
        self._client = client
        self._stalling_coordinator = StallingCoordinator(client.txn._context)

    async def open(self, accounts: Sequence[str], initial_balance: int) -> None:
        """Create the accounts, each with the same opening balance."""
        initial_state = {"balance": {"N": str(initial_balance)}, "count": {"N": "0"}}
        ops = [_put("bank", account, {"id": {"S": account}} | initial_state, indexes=[INDEX]) for account in accounts]
        await self._client.items.run(*ops, token=b"open")

    async def plan(
        self, name: str, amounts: Mapping[str, int], rng: random.Random, *, deadline_s: float
    ) -> list[TxnOp]:
        """Build a transfer's operations in random order. Raises TenfoldError if it reads the accounts and that fails.

        Some transfers read the accounts and write new balances. The others, and any that finds the funds short, update
        the balances in place under a condition.
        """
        ops: list[TxnOp] = []
        if rng.random() < READ_MODIFY_WRITE_SHARE:
            ops = await self._plan_read_modify_write(amounts, deadline_s)
        if not ops:
            ops = [_add_to_balance(account, amount) for account, amount in amounts.items()]
        ops.append(_put("ledger", name, {"id": {"S": name}}, when="attribute_not_exists(id)"))
        ops.append(send_op(rng.choice(QUEUES), name.encode()))
        rng.shuffle(ops)
        return ops

    async def transfer(self, plan: list[TxnOp], token: bytes, *, stall: bool, deadline_s: float) -> None:
        """Commit a planned transfer. With `stall`, the coordinator sleeps before the commit.

        `token` is the idempotency token, or empty for none.
        """
        transactions = self._stalling_coordinator if stall else self._client.txn
        # With `unhurried`, the call may return once the primary shard has committed, and finish the others later.
        await transactions.run(*plan, token=token, deadline_s=deadline_s, unhurried=True)

    async def _plan_read_modify_write(self, amounts: Mapping[str, int], deadline_s: float) -> list[TxnOp]:
        """Return puts of the new balances, valid only if the accounts do not change, or [] if funds are short."""
        ops = []
        for account, document in (await self._read_accounts(list(amounts), deadline_s)).items():
            placeholders = {"#n": "count", ":seen": dict(document["count"])}
            new_balance = int(document["balance"]["N"]) + amounts[account]
            if new_balance < 0:
                return []
            document["balance"] = {"N": str(new_balance)}
            document["count"] = {"N": str(int(document["count"]["N"]) + 1)}
            ops.append(_put("bank", account, document, when="#n = :seen", placeholders=placeholders, indexes=[INDEX]))
        return ops

    async def _read_accounts(self, accounts: Sequence[str], deadline_s: float | None) -> dict[str, Document]:
        """Read the accounts from one snapshot."""
        queries = (items.get("bank", account.encode()) for account in accounts)
        answers = await self._client.items.read(*queries, deadline_s=deadline_s)
        return {name: json.loads(answer.items[0].document) for name, answer in zip(accounts, answers, strict=True)}

    async def read(self, accounts: Sequence[str], *, deadline_s: float) -> Mapping[str, AccountState]:
        """Return each account's balance and transfer count, from one snapshot."""
        documents = await self._read_accounts(accounts, deadline_s)
        return {
            name: AccountState(int(document["balance"]["N"]), int(document["count"]["N"]))
            for name, document in documents.items()
        }

    async def run_maintenance(self) -> int:
        """Sweep every shard: resolve its abandoned transactions and deliver its outbox. Return the amount of work.

        This races with the sweeps of the shard's leader, as those of a deposed leader would.
        """
        return sum([await self._client.txn.sweep(shard) for shard in self._shards])

    @property
    def _shards(self) -> range:
        return range(1, self._client.txn.shards + 1)

    async def read_ledgers(self) -> Mapping[str, Sequence[str]]:
        """Finish pending work, empty the queues, and return two lists that must have the same elements.

        "ledger" has the transfer names in the ledger, followed by the accounts' documents. "messages" has the transfer
        names in the queues, followed by the documents in the index. Equal names show that transactions are atomic, and
        equal documents show that the index follows its table.
        """
        messages: list[str] = []
        if not await self._finish_pending_work():
            messages.append("something-is-left")  # This marker makes the two lists differ, so the checker reports it.
        messages += await self._drain_queues()
        names = [row.partition.decode() for row in await self._scan("ledger")]
        accounts = [row.document.decode() for row in await self._scan("bank")]
        indexed = [row.document.decode() for row in await self._scan(INDEX.table)]
        return {"ledger": names + accounts, "messages": messages + indexed}

    async def _finish_pending_work(self) -> bool:
        """Run the maintenance until it finds no work. Return False if it still finds some after `SWEEPS_MAX` runs."""
        for _ in range(SWEEPS_MAX):
            if not await self.run_maintenance():
                return True
            await asyncio.sleep(SWEEP_PAUSE_S)
        return False

    async def _drain_queues(self) -> list[str]:
        """Receive all messages of all queues, and return their bodies, which are the names of transfers."""
        bodies = []
        for queue in QUEUES:
            while (message := await self._client.queue.receive(queue, visibility=FINAL_VISIBILITY_S)) is not None:
                bodies.append(message.body.decode())
        return bodies

    async def _scan(self, table: str) -> list[Item]:
        """Return all rows of a table or index, from all shards."""
        rows: list[Item] = []
        for shard in self._shards:
            page = await self._client.items.ask(items.query(table, b"", all=True), shard=shard)  # every partition
            rows += page.items
            while page.HasField("last"):
                after_last = page.last.sort + b"\0"  # the smallest sort key above the last one
                next_page = items.query(table, page.last.partition, low=after_last, all=True)
                page = await self._client.items.ask(next_page, shard=shard)
                rows += page.items
        return rows


def _put(table: str, key: str, document: Document, **options: Any) -> TxnOp:
    """Return an operation that writes a whole item. `options` are those of `items.op`."""
    return items.op(items.PUT, table, key.encode(), document=document, **options)


def _add_to_balance(account: str, amount: int) -> TxnOp:
    """Return an update that adds `amount` to a balance, unless that would make it negative."""
    placeholders = {"#n": "count", ":by": {"N": str(amount)}, ":one": {"N": "1"}, ":least": {"N": str(max(0, -amount))}}
    return items.op(
        items.UPDATE,
        "bank",
        account.encode(),
        update="ADD balance :by, #n :one",
        when="balance >= :least",
        placeholders=placeholders,
        indexes=[INDEX],
    )


RANGES = MappingProxyType({"request_bytes_max": (60_000, 65_535)})
"""The range from which the simulator draws this limit. A request must be large enough to deliver a shard's outbox."""
WORKLOAD = WorkloadSpec(
    partial(BankWorkload, create_bank=ItemsBank),
    partial(check_bank, is_optimistic=True),
    RANGES,
    rate_per_s=40,
    guarantees=BANK_GUARANTEES,
    oracle="sums of accounts",
)
