"""How limited bandwidth and lost packets delay the messages of a link."""

import asyncio
import random
from math import sqrt

import pytest

from tenfold.cluster.faults.rule import Rule
from tenfold.cluster.faults.shaper import Flow, Shaper
from tenfold.cluster.formats.sizes import format_bytes, to_bytes_per_s

pytestmark = pytest.mark.virtual_time

MB = 2**20
WIRE_FACTOR = 1514 / 1448
NARROW = Rule("bandwidth", ("n1",), bytes_per_s=MB)
LOSSY = Rule("loss", ("n1",), percent=10)
LOST, PASSES = 0.0, 0.99


def create_shaper(*rules, draws=None, round_trip_s=0.0):
    loop = asyncio.get_running_loop()
    draw = random.Random(1).random if draws is None else iter(draws).__next__
    shaper = Shaper("n1", "n2", now=loop.time, call_later=loop.call_later, draw=draw)
    shaper.update(rules, round_trip_s)
    return shaper


def send(shaper, flow, size_bytes):
    """Return a future for the time that the message takes."""
    loop = asyncio.get_running_loop()
    delay, sent_at = loop.create_future(), loop.time()
    shaper.send(flow, size_bytes, lambda: delay.set_result(loop.time() - sent_at))
    return delay


async def test_connections_share_the_lowest_limit_and_a_small_message_waits_only_in_its_own():
    shaper = create_shaper(NARROW, Rule("bandwidth", ("n2",), bytes_per_s=5 * MB))
    short, long = Flow(), Flow()
    messages = [(short, MB), (long, 3 * MB), (short, 10), (Flow(), 10)]
    delays_s = await asyncio.gather(*(send(shaper, *message) for message in messages))
    assert delays_s == pytest.approx([2 * WIRE_FACTOR, 4 * WIRE_FACTOR, 2 * WIRE_FACTOR, 0], abs=0.01)


async def test_an_idle_link_saves_no_bandwidth_and_a_dropped_connection_frees_its_share():
    shaper, dropped = create_shaper(NARROW), Flow()
    await asyncio.sleep(10)
    never, delay = send(shaper, dropped, MB), send(shaper, Flow(), MB)
    await asyncio.sleep(1)
    shaper.drop(dropped)
    assert await delay == pytest.approx(WIRE_FACTOR + 0.5, abs=0.01) and not never.done()


@pytest.mark.parametrize("rule", [NARROW, Rule("loss", ("n1",), percent=90)])
async def test_the_end_of_a_rule_releases_the_messages(rule):
    shaper = create_shaper(rule)
    delay = send(shaper, Flow(), 2 * MB)
    await asyncio.sleep(0.5)
    shaper.update([], 0.0)
    assert await delay == pytest.approx(0.5, abs=0.01)


async def test_a_rule_leaves_the_other_direction_and_other_peers_alone():
    shaper = create_shaper(
        Rule("loss", ("n1",), direction="in", percent=99), Rule("loss", ("n1",), ("n3",), percent=99)
    )
    assert not shaper.rules and send(shaper, Flow(), MB).done()


@pytest.mark.parametrize(("draws", "delay_s"), [([PASSES], 0), ([LOST, PASSES], 0.2), ([LOST, LOST, PASSES], 0.6)])
async def test_a_lone_packet_waits_for_a_timeout_that_doubles(draws, delay_s):
    assert await send(create_shaper(LOSSY, draws=draws), Flow(), 100) == pytest.approx(delay_s, abs=0.01)


async def test_a_later_packet_reveals_a_loss_and_waits_for_its_repair():
    shaper, flow = create_shaper(LOSSY, draws=[LOST, PASSES, PASSES, PASSES], round_trip_s=0.04), Flow()
    first = send(shaper, flow, 100)
    await asyncio.sleep(0.01)
    assert await asyncio.gather(first, send(shaper, flow, 100)) == pytest.approx([0.05, 0.04], abs=0.002)


async def test_losses_limit_the_throughput_of_a_long_link_as_mathis_predicts():
    shaper = create_shaper(Rule("loss", ("n1",), percent=1), Rule("latency", ("n2",), amount_s=0.05))
    delay_s = await send(shaper, Flow(), 4 * MB)
    assert 4 * MB / delay_s == pytest.approx(1448 / 0.1 * sqrt(1.5 / 0.01), rel=0.1)


@pytest.mark.parametrize(("text", "shown"), [("1MB", "1MB"), ("1.5mb/s", "1536kB"), ("64KiB", "64kB"), (5000, "5000B")])
async def test_rates_are_read_and_printed(text, shown):
    assert format_bytes(to_bytes_per_s("limit", text)) == shown
