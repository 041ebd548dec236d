"""A Redis sequence repeats only what cannot have taken effect."""

from unittest.mock import AsyncMock, MagicMock

import pytest

from tenfold.chaos.selftest.sequences.dice import Conditions
from tenfold.chaos.selftest.sequences.replies import Failed
from tenfold.chaos.selftest.sequences.table import Side
from tenfold.chaos.selftest.services.cache.operations import WATCH_ATTEMPTS, DurableKeys

ABORTED = [b"OK", b"OK", b"QUEUED", None]


def keys_with_replies(*replies):
    """Return a table whose pipelines get these replies, and a function that lists the commands sent."""
    client = MagicMock()
    client._context.clock.monotonic.return_value = 0
    client._context.deadline.return_value = 60
    keys = DurableKeys(Side(client, is_twin=False, conditions=Conditions()), 2)
    connection = MagicMock(execute=AsyncMock(side_effect=replies))
    connection.reader.at_eof.return_value = False
    keys.pool.connect = AsyncMock(return_value=connection)
    return keys, lambda: b" ".join(command[0] for call in connection.execute.call_args_list for command in call.args)


async def test_a_read_within_a_writing_step_is_repeated():
    keys, sent = keys_with_replies([b"OK"], ConnectionError(), [b"value"])
    await keys._send("SET @a value")
    assert await keys._send("GET @a") == [b"value"]
    assert sent() == b"SET GET GET"


async def test_a_read_that_timed_out_is_not_repeated():
    keys, sent = keys_with_replies(TimeoutError())
    with pytest.raises(Failed):
        await keys._send("GET @a")
    assert sent() == b"GET"


async def test_an_aborted_transaction_is_repeated():
    keys, sent = keys_with_replies(ABORTED, [b"OK", b"OK", b"QUEUED", [1]])
    assert list((await keys.transaction(["INCR @a"], watches=True)).values()) == [1]
    assert sent() == b"WATCH MULTI INCR EXEC WATCH MULTI INCR EXEC"


async def test_a_transaction_that_is_always_aborted_is_a_failed_write():
    keys, _ = keys_with_replies(*[ABORTED] * WATCH_ATTEMPTS)
    with pytest.raises(Failed, match="WATCH aborted"):
        await keys.transaction(["INCR @a"], watches=True)


async def test_a_write_of_unknown_outcome_is_not_repeated():
    keys, sent = keys_with_replies(ConnectionError())
    with pytest.raises(Failed):
        await keys._send("GET @a", "INCR @a")
    assert sent() == b"GET INCR"
