"""Slow forwarded commands leave the event loop to others, and lose neither their order nor their locks."""

import asyncio
from unittest.mock import Mock

from hiredis import Reader, pack_command

from tenfold.node.engines.cache.peer_connection import PeerConnection
from tenfold.node.replication.slices import OVERDRAFT_S, SLICE_S
from tests.node.protocols.redis.streams import environment
from tests.waiting import TIMEOUT_S, until

COMMANDS = 100


class Leader:
    """The receiving end of a link. Each command takes the slow path, and its reply is its argument."""

    def __init__(self, command_s):
        self.executed = []
        self.answers = Reader()
        self.engine = Mock(env=environment(monotonic=lambda: len(self.executed) * command_s))
        self.engine.router.serve_pipeline = lambda context, next_request, replies, forwarded: next_request()
        self.engine.router.serve = lambda context, args, forwarded: self.executed.append(int(args[1])) or args[1]
        self.link = PeerConnection(self.engine)
        self.link.connection_made(Mock(is_closing=lambda: False, write=self.answers.feed))

    def receive(self, numbers):
        self.link.data_received(b"".join(pack_command((b"ECHO", number)) for number in numbers))


async def test_slow_commands_are_spread_over_iterations_and_keep_their_order():
    command_s = 0.003
    leader = Leader(command_s)
    leader.receive(range(COMMANDS // 2))
    leader.receive(range(COMMANDS // 2, COMMANDS))
    seen = 0
    async with asyncio.timeout(TIMEOUT_S):
        while seen < COMMANDS:
            assert (len(leader.executed) - seen) * command_s <= OVERDRAFT_S + command_s
            seen = len(leader.executed)
            await asyncio.sleep(0)
    assert leader.executed == list(range(COMMANDS))
    assert [int(reply) for answer in iter(leader.answers.gets, False) for reply in answer] == leader.executed


async def test_quick_commands_do_not_wait_because_other_connections_were_slow():
    leader = Leader(command_s=SLICE_S / 2 / COMMANDS)
    leader.engine.env.slices.charge(OVERDRAFT_S)
    leader.receive(range(COMMANDS))
    assert leader.executed == list(range(COMMANDS))


async def test_a_broken_link_keeps_its_locks_until_its_commands_have_run():
    leader, executed_at_release = Leader(command_s=0.003), []
    leader.engine.executor.release_abandoned_locks = lambda tokens: executed_at_release.append(len(leader.executed))
    leader.receive(range(COMMANDS))
    leader.link.connection_lost(None)
    await until(lambda: executed_at_release)
    assert executed_at_release == [COMMANDS]
