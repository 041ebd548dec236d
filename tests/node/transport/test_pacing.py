"""When the links of a node may connect."""

import asyncio

from tenfold.node.transport.pacing import HANDSHAKES_MAX, ConnectPacer


def pacer_for(peers, seed="n1"):
    return ConnectPacer(lambda: peers, 1.0, seed)


class Attempts:
    """Links that wait for their turn. `begun` has their names in the order in which they got it."""

    def __init__(self, pacer):
        self.pacer = pacer
        self.begun = []
        self.go = {}
        self.tasks = []

    def add(self, name, timeouts=0, shares_shard=True):
        async def attempt():
            await self.pacer.begin_handshake(self.go[name], timeouts=timeouts, shares_shard=shares_shard)
            self.begun.append(name)

        self.go[name] = asyncio.Event()
        self.tasks.append(asyncio.create_task(attempt()))

    async def settle(self):
        for _ in range(5):
            await asyncio.sleep(0)


async def test_a_small_cluster_connects_at_once_and_retries_fast():
    attempts = Attempts(pacer_for(8))
    for name in range(8):
        attempts.add(name)
    await attempts.settle()
    assert len(attempts.begun) == 8
    assert [attempts.pacer.retry_delay_s(attempt) for attempt in range(4)] == [0.05, 0.1, 0.2, 0.2]


def test_a_large_cluster_backs_off_with_jitter():
    delays = [[pacer_for(49, f"n{node}").retry_delay_s(attempt) for node in range(20)] for attempt in (0, 9)]
    assert max(delays[0]) < 0.7 and min(delays[1]) > 1.2 and max(delays[1]) < 2.5
    assert len(set(delays[1])) == 20


async def test_few_handshakes_run_at_once_and_peers_that_never_answer_go_last():
    attempts = Attempts(pacer_for(49))
    attempts.add("hung", timeouts=1)
    attempts.add("distant", shares_shard=False)
    for name in range(HANDSHAKES_MAX):
        attempts.add(name)
    await attempts.settle()
    assert sorted(attempts.begun) == [*range(HANDSHAKES_MAX)]
    for name in ("distant", "hung"):
        attempts.pacer.end_handshake()
        await attempts.settle()
        assert attempts.begun[-1] == name


async def test_a_link_whose_peer_has_connected_jumps_the_queue_and_is_counted():
    attempts = Attempts(pacer_for(49))
    for name in range(HANDSHAKES_MAX):
        attempts.add(name)
    attempts.add("greeted", shares_shard=False)
    attempts.add("other", shares_shard=False)
    await attempts.settle()
    attempts.go["greeted"].set()
    await attempts.settle()
    attempts.pacer.end_handshake()
    await attempts.settle()
    assert attempts.begun[HANDSHAKES_MAX:] == ["greeted"]
    attempts.pacer.end_handshake()
    await attempts.settle()
    assert attempts.begun[-1] == "other"
