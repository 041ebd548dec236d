"""Load balancing: weights, ejection, health checks, limits and sticky sessions."""

import asyncio
from time import monotonic

import pytest

from tenfold.extensions.edge.client.spec import Service
from tenfold.extensions.edge.engine.balance import (
    BALANCERS,
    CHECKS_TO_FALL,
    CHECKS_TO_RISE,
    EJECTION_S,
    FAILURES_TO_EJECT,
    LiveService,
)
from tenfold.extensions.edge.protocols.edge.monitor import sweep
from tests.extensions.edge.protocols.harness import Harness, Origin, client_for, wait_until


def make_service(count=10, **spec):
    servers = {f"127.0.0.1:{9000 + index}": 1 for index in range(count)}
    return LiveService("s", Service(**({"servers": servers} | spec)), {}, b"secret")


def eject(server, now):
    for _ in range(FAILURES_TO_EJECT):
        server.record_request(False, now)


def test_at_most_a_tenth_of_the_servers_is_ejected_and_ejections_grow_longer():
    service = make_service()
    now = monotonic()
    first, second = service.servers[:2]
    for server, after_s in ((first, 0), (second, 1)):
        eject(server, now + after_s)
        assert {service.choose_server(b"", now + after_s) for _ in range(20)} == {*service.servers} - {server}
    eject(first, now + EJECTION_S)
    assert first.ejected_until == now + 3 * EJECTION_S
    eject(first, now + 9 * EJECTION_S)
    assert first.ejected_until == now + 10 * EJECTION_S, "a long healthy period resets the length"
    service = make_service(2)
    for server in [*service.servers] * 9:  # one of them still gets requests
        eject(server, now)
    assert {server.ejected_until for server in service.servers} == {now + EJECTION_S}, (
        "failures do not prolong an ejection"
    )
    service.servers[0].record_request(True, now + 1)
    assert service.choose_server(b"", now + 2) is service.servers[0], "a success ends an ejection"


@pytest.mark.parametrize("balance", BALANCERS)
def test_weights_are_respected_and_a_new_server_starts_slowly(balance):
    service = make_service(servers={"127.0.0.1:1": 3, "127.0.0.1:2": 1}, balance=balance, slow_start_s=10)
    heavy, light = service.servers
    now = monotonic() + 100

    def share(now):
        service.update_weights(now)
        heavy.active_requests = light.active_requests = 0
        for number in range(4000):
            service.choose_server(b"%d" % number, now).active_requests += 1
        return heavy.active_requests / 4000

    assert share(now) == pytest.approx(0.75, abs=0.05)
    heavy.healthy_since = now
    assert share(now) == pytest.approx(0.3 / 1.3, abs=0.05)
    assert share(now + 5) == pytest.approx(0.6, abs=0.05)


def test_consistent_hashing_moves_only_the_keys_of_a_removed_server():
    before, after = make_service(balance="consistent"), make_service(9, balance="consistent")
    keys = [b"%d" % number for number in range(1000)]
    moved = [key for key in keys if before.choose_server(key, 0).address != after.choose_server(key, 0).address]
    assert {before.choose_server(key, 0).address for key in moved} == {"127.0.0.1:9009"}


async def test_a_full_server_gets_no_requests_and_503_follows_when_all_are_full():
    async with client_for(origin := Origin(), Origin(), requests_max=1) as client:
        first, second = client.harness.edge.table.services["s"].servers
        first.active_requests = 1
        assert {(await client.request())[0] for _ in range(4)} == {200} and not origin.requests
        second.active_requests = 1
        assert (await client.request())[0] == 503


async def test_a_server_that_fails_its_health_checks_gets_no_requests_until_it_recovers():
    async with client_for(origin := Origin(), other := Origin(), health="/well") as client:
        origin.server.close()
        edge = client.harness.edge
        first, _ = edge.table.services["s"].servers

        async def run_checks(times):
            for _ in range(times):
                sweep(edge, int(monotonic()) // 2 * 2)
                await wait_until(lambda: not any("check_health" in repr(task) for task in edge.tasks))

        await run_checks(CHECKS_TO_FALL)
        assert not first.is_up and len(other.requests) == CHECKS_TO_FALL
        origin.server = await asyncio.start_server(origin.serve, *first.host_and_port)
        assert {(await client.request("POST", 1))[0] for _ in range(4)} == {200} and not origin.requests
        await run_checks(CHECKS_TO_RISE)
        assert (
            first.is_up
            and {(await client.request("POST", 1))[0] for _ in range(4)} == {200}
            and len(origin.requests) == CHECKS_TO_RISE + 2
        )


async def test_a_draining_server_keeps_its_sticky_clients_and_gets_no_new_ones():
    async with Harness() as harness, Harness() as node, Origin() as other:  # `node` never gave the cookie
        harness.configure(service={"s": {"servers": {harness.address: 1}, "sticky": True}})
        cookie = (await harness.request())[1]["set-cookie"].partition(";")[0]
        node.configure(service={"s": {"servers": {harness.address: 0, other.address: 1}, "sticky": True}})
        for cookies, served_by in ((f"a=b; {cookie}", (2, 0)), (cookie, (3, 0)), (f"{cookie[:-1]}x", (3, 1))):
            assert (await node.request(cookie=cookies))[0] == 200 and (
                len(harness.requests),
                len(other.requests),
            ) == served_by
