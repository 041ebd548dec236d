"""The bank workload: clients transfer money between accounts while others read them. `checkers/bank.py` checks it.

Each transfer is a transaction, and its coordinator is the client code that drives it to a commit. Some transfers carry
an idempotency token and are repeated. Some coordinators give up or stall in the middle of a transaction. Readers read
one account, or a snapshot of all. After the faults are healed, all clients contend for a few accounts to provoke
deadlocks.

The clients record their operations in a history. An operation completes as `ok`, as `fail` after a definite error (it
certainly had no effect), or as `info` if its outcome is unknown. A `final` operation runs after healing.
"""

from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from random import Random
from typing import Any, Protocol

from tenfold.chaos.selftest.checkers.bank import ACCOUNTS, INITIAL_BALANCE, WAIT_S_MAX, AccountState
from tenfold.chaos.selftest.history import EventFields
from tenfold.chaos.selftest.workloads.generic.clients import BaseWorkload, LogicalProcess, abandon_after, run_together
from tenfold.chaos.selftest.workloads.generic.interface import WorkloadContext
from tenfold.client.client import Client
from tenfold.cluster.errors import TenfoldError

KEY = "bank"
"""The key of transfers and reads in the history."""
DEADLINE_S = 4.0
"""The deadline of each call to the bank."""
ABANDON_SHARE = 0.08
"""The share of transfers whose caller gives up after at most `ABANDON_AFTER_S_MAX`."""
ABANDON_AFTER_S_MAX = 0.02
STALL_SHARE = 0.05
"""The share of transfers whose coordinator sleeps in the middle."""
NO_TOKEN = b""
TOKEN_SHARE = 0.4
"""The share of transfers that have an idempotency token."""
REPEAT_SHARE = 0.3
"""The probability that a transfer with a token is repeated although its outcome is known."""
SNAPSHOT_SHARE = 0.5
"""The share of reads that cover all accounts."""
CONTENDED_ACCOUNTS = ACCOUNTS[:3]
CONTENDED_AMOUNTS = (-2, 1, 1)
"""The amounts of a transfer after healing: one account pays the other two."""
CONTENDED_TRANSFERS_PER_CLIENT = 3

TransferPlan = Any
"""Whatever `Bank.plan` returns. Only `Bank.transfer` looks into it."""

AMOUNT_RANGE = (1, 40)
ACCOUNTS_PER_TRANSFER = (2, 2, 3)
"""The numbers to draw from. A repeated number is more likely."""


class Bank(Protocol):
    """A service seen as a bank. Every method may raise TenfoldError.

    A subclass inherits defaults for `plan` and `run_maintenance`.

    `deadline_s` is the longest time that a call may take, in seconds from its start.
    """

    async def open(self, accounts: Sequence[str], initial_balance: int) -> None:
        """Create the accounts, each with the same balance."""
        ...

    async def plan(self, name: str, amounts: Mapping[str, int], rng: Random, /, *, deadline_s: float) -> TransferPlan:
        """Prepare a transfer that adds an amount, which may be negative, to each of these accounts.

        This must not change any account. `name` identifies the transfer in the ledgers. `rng` is for any random choices
        of the implementation.
        """
        return name, amounts

    async def transfer(self, plan: TransferPlan, token: bytes, /, *, stall: bool, deadline_s: float) -> None:
        """Carry out a transfer, at most once for a non-empty `token`. Insufficient funds are a definite error.

        If `stall` is true, the coordinator sleeps in the middle.
        """
        ...

    async def read(self, accounts: Sequence[str], *, deadline_s: float) -> Mapping[str, AccountState]:
        """Read these accounts as of one moment."""
        ...

    async def run_maintenance(self) -> object:
        """Run background work that must be safe at any time, such as resolving abandoned transactions."""

    async def read_ledgers(self) -> Mapping[str, Sequence[str]]:
        """Finish pending work, and return the transfer names in each ledger, by the ledger's name.

        A ledger is any place that records the transfers, such as a table or a queue. Names contain no spaces.
        """
        ...


class BankWorkload(BaseWorkload):
    """Runs three tasks per client slot: transfers, reads and maintenance.

    A client slot is a client together with the function that starts tasks in its process. `create_bank` is called once
    per slot, with that slot's client.
    """

    abandon_share = ABANDON_SHARE
    """The share of transfers whose caller gives up early. A subclass may override it."""

    def __init__(self, context: WorkloadContext, create_bank: Callable[[Client], Bank]) -> None:
        super().__init__(context.recorder)
        self._slots = context.slots
        self._seed = context.seed
        self._banks = [create_bank(slot.client) for slot in context.slots]
        self._task_functions = (self._run_transfers, self._run_reads, self._run_maintenance)
        # With this pause in every task, all tasks together reach the requested rate.
        self._mean_pause_s = len(self._task_functions) * len(context.slots) / context.rate_per_s

    async def open(self) -> None:
        await self._slots[0].start(self._banks[0].open(ACCOUNTS, INITIAL_BALANCE), "open")

    async def run(self) -> None:
        await self.run_clients(
            slot.start(function(number, self._banks[number]), KEY)
            for number, slot in enumerate(self._slots)
            for function in self._task_functions
        )

    async def read_back(self) -> None:
        """Let all clients contend for a few accounts (the "rush"), then read the ledgers and the balances."""
        await run_together(
            slot.start(self._contend(number, self._banks[number]), "rush") for number, slot in enumerate(self._slots)
        )
        await self._slots[0].start(self._read_final_state(self._banks[0]), "end")

    async def _paced(self, task_name: str, number: int) -> AsyncIterator[Random]:
        """Yield the task's random generator after each random pause, until the workload is stopped.

        `task_name` and the slot's `number` only seed the generator. Another name would change the run of every seed.
        """
        rng = Random(f"{self._seed}/{task_name}/{number}")
        while not await self.wait_for_stop(rng.uniform(0, 2 * self._mean_pause_s)):
            yield rng

    async def _run_transfers(self, number: int, bank: Bank) -> None:
        """Move random amounts between accounts as the client of slot `number`, until the workload is stopped.

        A transfer with a token is retried until its outcome is known, and is sometimes repeated even after that.
        """
        process = LogicalProcess(self)
        count = 0
        async for rng in self._paced("pay", number):
            count += 1
            name = f"{number}-{count}"
            amounts = _draw_amounts(rng)
            token = name.encode() if rng.random() < TOKEN_SHARE else NO_TOKEN
            try:
                plan = await bank.plan(name, amounts, rng, deadline_s=DEADLINE_S)
            except TenfoldError:  # Nothing was sent, so there is nothing to record.
                continue
            value = _format_transfer(name, amounts)
            while True:
                attempt = self._attempt_transfer(bank, plan, rng, token)
                completion = await process.call("transfer", KEY, attempt, value=value)
                if not token or self.stopping.is_set():
                    break
                is_outcome_known = completion.type != "info"
                if is_outcome_known and rng.random() >= REPEAT_SHARE:
                    break

    async def _attempt_transfer(self, bank: Bank, plan: TransferPlan, rng: Random, token: bytes) -> EventFields:
        """Send a transfer once. Sometimes the caller abandons it, or the coordinator stalls.

        Return the fields of the completion, which are empty.
        """
        abandons = rng.random() < self.abandon_share
        timeout_s = rng.uniform(0, ABANDON_AFTER_S_MAX) if abandons else None
        async with abandon_after(timeout_s):
            await bank.transfer(plan, token, stall=rng.random() < STALL_SHARE, deadline_s=DEADLINE_S)
        return {}

    async def _run_reads(self, number: int, bank: Bank) -> None:
        """Read one random account or all of them, until the workload is stopped."""
        process = LogicalProcess(self)
        async for rng in self._paced("read", number):
            accounts = ACCOUNTS if rng.random() < SNAPSHOT_SHARE else [rng.choice(ACCOUNTS)]
            await process.call("read", KEY, _read_accounts(bank, accounts), final=False)

    async def _run_maintenance(self, number: int, bank: Bank) -> None:
        """Run the bank's maintenance at random intervals until the workload is stopped. Failures are ignored."""
        async for _ in self._paced("tidy", number):
            try:
                await bank.run_maintenance()
            except TenfoldError:
                continue

    async def _contend(self, number: int, bank: Bank) -> None:
        """Make a few transfers among the same accounts in random order, as the client of slot `number`.

        All clients do this at once, which deadlocks unless the service locks shards in a fixed order.
        """
        process = LogicalProcess(self)
        rng = Random(f"{self._seed}/rush/{number}")

        async def transfer(name: str, amounts: Mapping[str, int]) -> EventFields:
            """Plan and run one transfer, without stalling."""
            plan = await bank.plan(name, amounts, rng, deadline_s=DEADLINE_S)  # Its failure is recorded, too.
            # The deadline exceeds the longest wait that the checker accepts, so that the checker sees a longer one.
            await bank.transfer(plan, NO_TOKEN, stall=False, deadline_s=2 * WAIT_S_MAX)
            return {}

        for count in range(CONTENDED_TRANSFERS_PER_CLIENT):
            name = f"{number}-last-{count}"
            accounts = rng.sample(CONTENDED_ACCOUNTS, len(CONTENDED_ACCOUNTS))
            amounts = dict(zip(accounts, CONTENDED_AMOUNTS, strict=True))
            value = _format_transfer(name, amounts)
            await process.call("transfer", KEY, transfer(name, amounts), value=value, final=True)

    async def _read_final_state(self, bank: Bank) -> None:
        """Record the ledgers and a last snapshot of all accounts."""
        process = LogicalProcess(self)
        for ledger, names in (await bank.read_ledgers()).items():
            complete = process.begin("ledger", ledger, final=True)
            complete("ok", value=" ".join(names))
        await process.call("read", KEY, _read_accounts(bank, ACCOUNTS), final=True)


def _draw_amounts(rng: Random) -> dict[str, int]:
    """Draw a transfer in which one account pays the same amount to one or two others."""
    amount = rng.randrange(*AMOUNT_RANGE)
    payer, *payees = rng.sample(ACCOUNTS, rng.choice(ACCOUNTS_PER_TRANSFER))
    return {payer: -amount * len(payees)} | dict.fromkeys(payees, amount)


def _format_transfer(name: str, amounts: Mapping[str, int]) -> str:
    """Return the transfer's value in the history: `NAME ACCOUNT:AMOUNT ...`."""
    return " ".join([name, *(f"{account}:{amount}" for account, amount in amounts.items())])


async def _read_accounts(bank: Bank, accounts: Sequence[str]) -> EventFields:
    """Read the accounts, and return them as the history records them: `ACCOUNT:BALANCE:TRANSFERS ...`.

    TRANSFERS is the number of transfers that have changed the account.
    """
    states = await bank.read(accounts, deadline_s=DEADLINE_S)
    return {"value": " ".join(f"{account}:{state.balance}:{state.transfers}" for account, state in states.items())}
