"""The bank workload on real Postgres servers, with psycopg at the address that all nodes share.

In the bank workload, clients transfer money between accounts while others read the balances. The table `ledger` lists
the committed transfers, so that the checker can verify that none is lost or applied twice.

A statement that Postgres rejects has certainly not taken effect. The outcome is unknown if the connection ends before
the response, or if the response is SQLSTATE 08007 (transaction resolution unknown).
"""

import asyncio
import logging
import random
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import asynccontextmanager
from functools import partial
from typing import TYPE_CHECKING, NamedTuple

from tenfold.chaos.selftest.checkers.bank import BANK_GUARANTEES, AccountState, check_bank
from tenfold.chaos.selftest.workloads.generic.bank import DEADLINE_S, BankWorkload
from tenfold.chaos.selftest.workloads.generic.interface import WorkloadContext, WorkloadSpec
from tenfold.cluster.errors import Code, TenfoldError, invalid
from tenfold.extensions.postgres.engine import programs

if TYPE_CHECKING:
    from psycopg import AsyncConnection
    from psycopg.rows import TupleRow

FIRST_CONNECTION_TIMEOUT_S = 90.0
"""This is long, because the first connection waits until the Postgres servers have been created."""
PAUSE_S_MAX = 0.5
"""How long a slow transfer holds its locks at most."""
CHECK_VIOLATION = "23514"
"""The SQLSTATE of an overdrawn account."""
SESSION_ENDED_PREFIXES = ("08", "57P")
"""The prefixes of the SQLSTATEs with which a session ends."""

SCHEMA = """
create table accounts (
    name text primary key,
    balance int not null check (balance >= 0),
    transfers int not null default 0
);
create table ledger (name text primary key);
create function pay(transfer text, changed text[], amounts int[]) returns void language plpgsql as $$ begin
    insert into ledger values (transfer) on conflict do nothing;
    if not found then
        return;
    end if;
    for i in 1 .. cardinality(changed) loop
        update accounts set balance = balance + amounts[i], transfers = transfers + 1 where name = changed[i];
    end loop;
end $$
"""


class PlannedTransfer(NamedTuple):
    """The arguments of the SQL function `pay`, and how long to sleep before the commit if the transfer is slow."""

    name: str
    accounts: list[str]
    amounts: list[int]
    pause_s: float


class ConnectionPool:
    """Connections to the cluster's `DATABASE_URL`. Each is reused until it fails."""

    def __init__(self, context: WorkloadContext) -> None:
        url = context.processes.variables.get("DATABASE_URL") if context.processes else None
        if url is None:
            raise invalid(
                "load", "postgres needs psycopg and a Postgres installation; `tenfold up` prints what to install"
            )
        # Imported late, because every chaos command loads this module and psycopg is slow to import.
        import psycopg

        logging.getLogger("psycopg").setLevel(logging.ERROR)  # it warns about each statement that is abandoned
        self._url = url
        ca_file = context.processes.ca_file if context.processes else None
        self._connect = partial(psycopg.AsyncConnection.connect, sslrootcert=ca_file)
        # OSError includes TimeoutError.
        # uvloop raises RuntimeError if the descriptor of a lost connection has already been reused.
        self._errors = (psycopg.Error, OSError, RuntimeError)
        self._idle: list[AsyncConnection[TupleRow]] = []

    @asynccontextmanager
    async def borrow(self, deadline_s: float) -> AsyncIterator[AsyncConnection[TupleRow]]:
        """Lend a connection in autocommit mode, and raise the block's errors as TenfoldError.

        `deadline_s` is a duration from now, which includes connecting. The code of the error is UNREACHABLE if no
        connection was made, UNKNOWN_OUTCOME if the session ended or the time ran out after that, CONDITION_FAILED for
        an overdrawn account, and TRANSACTION_ABORTED if Postgres rejected the statement for another reason.
        """
        code_if_disconnected = Code.UNREACHABLE
        connection = None
        try:
            async with asyncio.timeout(deadline_s):
                connection = self._idle.pop() if self._idle else await self._connect(self._url, autocommit=True)
                code_if_disconnected = Code.UNKNOWN_OUTCOME
                yield connection
            self._idle.append(connection)
            connection = None  # so that `finally` does not close it
        except self._errors as error:
            raise TenfoldError(_classify_error(error, code_if_disconnected), str(error)) from None
        finally:
            if connection is not None:
                await connection.close()

    async def close(self) -> None:
        for connection in self._idle:
            await connection.close()


class PostgresBank:
    """The workload's `Bank`. All clients share it and its pool of connections."""

    def __init__(self, context: WorkloadContext) -> None:
        self.pool = ConnectionPool(context)

    async def _execute(self, statement: str, *parameters: object, deadline_s: float = DEADLINE_S) -> list[TupleRow]:
        async with self.pool.borrow(deadline_s) as connection:
            cursor = await connection.execute(statement, parameters)
            return await cursor.fetchall() if cursor.description else []

    async def open(self, accounts: Sequence[str], initial_balance: int) -> None:
        """Create the tables and the function `pay`, and insert the accounts. This waits for Postgres to start."""
        await self._execute(SCHEMA, deadline_s=FIRST_CONNECTION_TIMEOUT_S)
        await self._execute("insert into accounts select unnest(%s::text[]), %s", list(accounts), initial_balance)

    async def plan(
        self, name: str, amounts: Mapping[str, int], rng: random.Random, *, deadline_s: float
    ) -> PlannedTransfer:
        """Sort the accounts and draw the transfer's pause. This sends no request, so `deadline_s` is not used."""
        accounts = sorted(amounts)  # a fixed lock order avoids deadlocks, which Postgres takes a second to detect
        return PlannedTransfer(name, accounts, [amounts[account] for account in accounts], PAUSE_S_MAX * rng.random())

    async def transfer(self, plan: PlannedTransfer, token: bytes, *, stall: bool, deadline_s: float) -> None:
        """Commit the transfer. The ledger's primary key makes it idempotent, so `token` is not needed.

        With `stall`, the transaction sleeps for `plan.pause_s` before its commit, while it holds its locks.
        """
        await self._execute(
            "select pay(%s, %s, %s), pg_sleep(%s)",
            plan.name,
            plan.accounts,
            plan.amounts,
            plan.pause_s if stall else 0.0,
            deadline_s=deadline_s,
        )

    async def read(self, accounts: Sequence[str], *, deadline_s: float) -> Mapping[str, AccountState]:
        statement = "select name, balance, transfers from accounts where name = any(%s)"
        rows = await self._execute(statement, list(accounts), deadline_s=deadline_s)
        return {name: AccountState(balance, transfers) for name, balance, transfers in rows}

    async def run_maintenance(self) -> None:
        await self._execute("vacuum analyze accounts")

    async def read_ledgers(self) -> Mapping[str, Sequence[str]]:
        return {"ledger": [name for (name,) in await self._execute("select name from ledger")]}


def _classify_error(error: Exception, code_if_disconnected: Code) -> Code:
    """Return the code under which the history records `error`.

    If the session has ended, that is `code_if_disconnected`, which says whether the statement had been sent.
    """
    sqlstate: str | None = getattr(error, "sqlstate", None)
    if not sqlstate or sqlstate.startswith(SESSION_ENDED_PREFIXES):
        return code_if_disconnected
    return Code.CONDITION_FAILED if sqlstate == CHECK_VIOLATION else Code.TRANSACTION_ABORTED


class PostgresWorkload(BankWorkload):
    """Bank transfers against the cluster's `DATABASE_URL`."""

    abandon_share = 0.03  # the share of transfers whose client gives up before the response

    def __init__(self, context: WorkloadContext) -> None:
        self._bank = PostgresBank(context)
        super().__init__(context, lambda client: self._bank)

    async def close(self) -> None:
        await self._bank.pool.close()


WORKLOAD = WorkloadSpec(
    PostgresWorkload,
    check_bank,
    simulated=False,
    find_programs=programs.find,
    guarantees=BANK_GUARANTEES,
    default_faults="kill,pause,rolling,standby,wipe",
    is_heavy=True,
)
