"""What every declared protocol must do, checked with an unchanged client of each."""

import asyncio
import os
import re
import secrets
import socket
from contextlib import ExitStack

import psutil
import pytest

from tenfold import SyncClient, SyncLocalCluster
from tenfold.cluster.faults.kinds import Kind
from tenfold.cluster.faults.targets import PROTOCOL_NAMES, behaviours_of, operations_for
from tenfold.cluster.protocols import CATALOGUES, USER, Login
from tenfold.node.serve.rotation import rotate_local_secret
from tests.process.endpoint_faults import SLOW_S, request_counts, seconds_for
from tests.process.gates import open_gate
from tests.process.protocol_drivers import DRIVERS
from tests.waiting import eventually

pytestmark = pytest.mark.long


SERVED = [name for name in PROTOCOL_NAMES if name != "aws-fallback"]  # Its data is not the cluster's.


@pytest.fixture(scope="module")
def cluster():
    with SyncLocalCluster(nodes=1, shards=1) as cluster:
        yield cluster
        log = (cluster.layout.root / "n1/node.log").read_text()
    assert "cannot describe" not in log


@pytest.fixture(scope="module")
def rotating_cluster():
    with SyncLocalCluster(nodes=1, shards=1) as cluster:
        yield cluster


@pytest.fixture(scope="module", params=SERVED)
def protocol(request):
    return request.param


@pytest.fixture(scope="module")
def reader(cluster, protocol):
    """A client that has created the resource, and that no fault disturbs."""
    if protocol == "postgres" and "DATABASE_URL" not in cluster.env():
        pytest.skip("Postgres is not installed")
    with DRIVERS[protocol](cluster, cluster.env()) as reader:
        reader.create()
        reader.write("first")
        yield reader


@pytest.fixture
def writer(cluster, protocol, reader):
    with DRIVERS[protocol](cluster, cluster.env()) as writer:
        yield writer


@pytest.fixture
def word():
    return f"w0{secrets.token_hex(4)}"


def error_of(action, *arguments):
    """Return the text of the exception that a call raises, or None."""
    try:
        action(*arguments)
    except Exception as error:
        return f"{error!r} {error} {getattr(error, 'response', '')}"
    return None


def start_write(writer, word):
    return asyncio.ensure_future(asyncio.to_thread(error_of, writer.write, word))


def counts_of(cluster, protocol):
    counts = request_counts(cluster)
    return tuple(counts[protocol, DRIVERS[protocol].operation, column] for column in ("requests", "errors"))


def error_as(cluster, protocol, login, word):
    """Connect with a login and write. Return the error, or None."""

    def write():
        with DRIVERS[protocol](cluster, environment_for(cluster, login)) as writer:
            writer.write(word)

    return error_of(write)


def environment_for(cluster, login):
    return cluster.env(login) | {"TENFOLD_TOKEN": ":".join(login)}


# -- logins and rights -------------------------------------------------------------------------------------------------


def test_a_login_needs_its_secret_and_its_right_and_ends_when_revoked(cluster, protocol, reader, word):
    if protocol == "edge":  # It serves the public, unless a route has a policy.
        assert error_as(cluster, protocol, Login("nobody", "wrong"), word) is None
        return
    if protocol == "postgres":  # It has roles of its own.
        assert "password authentication failed" in error_as(cluster, protocol, Login("tenfold", "wrong"), word)
        return
    service = CATALOGUES[protocol].service or "kv"
    with SyncClient(cluster.addresses) as owner:
        may_read = Login(f"{word}-reader", owner.access.create(f"{word}-reader", f"read:{service}").secret)
        may_write = Login(word, owner.access.create(word, f"write:{service}").secret)
        assert error_as(cluster, protocol, may_write._replace(secret="wrong" * 8), word)
        assert error_as(cluster, protocol, may_read, word)
        with DRIVERS[protocol](cluster, environment_for(cluster, may_write)) as writer:
            writer.write("allowed")
            owner.access.revoke(word)
            assert error_of(writer.write, word)
    assert not reader.has(word)


def test_a_login_of_the_owner_ends_when_the_secret_is_rotated(rotating_cluster, protocol, word):
    if protocol in ("edge", "postgres"):  # One needs no login, and the other's sessions outlast their password.
        return
    # The owner's own variables leave out the logins that the cluster's operating-system user does not need.
    named = environment_for(rotating_cluster, Login(word, rotating_cluster.layout.read().protocols.secret))
    environment = {name: value.replace(word, USER) for name, value in named.items()}
    with DRIVERS[protocol](rotating_cluster, environment) as writer:
        writer.create()
        writer.write("allowed")
        asyncio.run(rotate_local_secret(rotating_cluster.layout))
        assert error_of(writer.write, word)


# -- rules and counting ------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("kind", ["throttle", "error"])
def test_a_rejected_write_gets_the_real_error_and_has_no_effect(cluster, protocol, reader, writer, word, kind):
    expected = writer.errors[kind == "error"]
    _, errors_before = counts_of(cluster, protocol)
    with getattr(cluster.faults, kind)(protocol, op=writer.operation, resource="*things*", first=1) as fault:
        error = error_of(writer.write, word)
    assert re.search(expected, error or "") if expected else error is None
    assert [hit.operation for hit in fault.hits()] == [writer.operation]
    assert reader.has(word) == (expected is None)
    eventually(lambda: counts_of(cluster, protocol)[1] == errors_before + 1)


def test_a_write_whose_reply_is_lost_takes_effect(cluster, protocol, reader, writer, word):
    _, errors_before = counts_of(cluster, protocol)
    with cluster.faults.lose_reply(protocol, op=writer.operation, first=1):
        assert (error_of(writer.write, word) is None) == writer.retries
    assert reader.has(word)
    eventually(lambda: counts_of(cluster, protocol)[1] == errors_before + 1)


def test_every_declared_error_reaches_the_client_before_or_after_the_write(cluster, protocol, reader):
    for behaviour in behaviours_of(protocol):
        if behaviour.code and behaviour.allows(reader.operation, ["acks=all", "changes keys", "outside a transaction"]):
            word = f"w0{secrets.token_hex(4)}"
            error = {"op": reader.operation, "code": behaviour.code, "applied": behaviour.applied}
            pattern = f"injected|{behaviour.code}|val={behaviour.status},|No write service"
            if protocol == "kafka" and behaviour.status in (3, 6, 56):  # The client retries these without limit.
                continue
            with DRIVERS[protocol](cluster, cluster.env()) as writer, cluster.faults.error(protocol, **error):
                assert re.search(pattern, error_of(writer.write, word) or ""), error
            assert reader.has(word) == behaviour.applied, error


@pytest.mark.parametrize("mode", ["reset", "close"])
def test_a_cut_reply_follows_the_effect(cluster, protocol, reader, writer, word, mode):
    if protocol == "cassandra":  # The Python driver does not notice a connection that is closed within a frame.
        mode = "reset"
    if protocol == "native":
        assert "has no cut-reply" in error_of(cluster.faults.cut_reply, protocol)
    elif writer.operation in operations_for(Kind.CUT_REPLY, protocol):
        with cluster.faults.cut_reply(protocol, mode=mode, op=writer.operation, first=1):
            assert error_of(writer.write, word)
        assert reader.has(word)
    else:
        writer.write(word)
        with cluster.faults.cut_reply(protocol, mode=mode, first=1):
            assert error_of(writer.has, word)


def test_a_slow_write_succeeds_and_other_resources_are_spared(cluster, protocol, reader, writer, word):
    with cluster.faults.slow(protocol, op=writer.operation, by=SLOW_S), cluster.faults.error(protocol, resource="else"):
        assert seconds_for(lambda: writer.write(word)) >= SLOW_S
    assert reader.has(word)


# -- the gate ----------------------------------------------------------------------------------------------------------


def disconnect(request):
    """Shut down the socket of this process from which a request came, as the death of the process would."""
    (descriptor,) = [
        connection.fd
        for connection in psutil.Process().net_connections("tcp")
        if [":".join(map(str, end)).removeprefix("::ffff:") for end in (connection.laddr, connection.raddr)]
        == [request.client, request.server]
    ]
    with socket.socket(fileno=os.dup(descriptor)) as duplicate:
        duplicate.shutdown(socket.SHUT_RDWR)


async def test_the_gate_describes_a_write_and_holds_it_and_then_its_reply(cluster, protocol, reader, writer, word):
    async with open_gate(cluster.addresses["n1"], holds=writer.operation) as gate:
        writing = start_write(writer, word)
        request = await gate.next_request()
        gate.stop_holding()
        assert not await asyncio.to_thread(reader.has, word)
        await gate.decide(request, hold_reply=True)
        reply = await gate.reply_to(request)
        assert await asyncio.to_thread(reader.has, word)
        assert not writing.done()
        await gate.decide(request)
        assert await writing is None
    assert (request.protocol, request.summary) == (protocol, writer.summary.format(word))
    assert (request.is_write, request.is_housekeeping) == (True, False)
    assert word not in request.shape
    assert (reply.outcome, reply.fault) == ("ok", "")
    assert {request.protocol for request in gate.requests} <= {protocol, "sqs"}  # SNS is read through a queue.
    assert cluster.env()["AWS_SECRET_ACCESS_KEY"] not in str(gate.requests)


async def test_a_hung_connection_stays_open_and_silent(cluster, protocol, reader, writer, word):
    if protocol == "native":
        assert "has no hang" in error_of(cluster.faults.hang, protocol)
        return
    async with open_gate(cluster.addresses["n1"], holds=writer.operation) as gate:
        writing = start_write(writer, word)
        request = await gate.next_request()
        gate.stop_holding()
        await gate.decide(request, "hang")
        assert (await gate.reply_to(request)).fault == "hang"
    assert not await asyncio.to_thread(reader.has, word)
    assert not writing.done()
    disconnect(request)
    assert await writing


async def test_a_held_write_runs_after_its_client_has_gone(cluster, reader, writer, word):
    async with open_gate(cluster.addresses["n1"], holds=writer.operation) as gate:
        writing = start_write(writer, word)
        request = await gate.next_request()
        if writer.retries:
            assert request.pid == os.getpid()
            await asyncio.to_thread(writer.close)
        else:
            disconnect(request)
        assert await writing
        gate.stop_holding()
        assert not await asyncio.to_thread(reader.has, word)
        await gate.decide(request)
        assert (await gate.reply_to(request)).outcome == "ok"
    assert reader.has(word)


async def test_a_dropped_write_never_runs(cluster, reader, writer, word):
    async with open_gate(cluster.addresses["n1"], holds=writer.operation) as gate:
        writing = start_write(writer, word)
        request = await gate.next_request()
        await gate.decide(request, drop=True)
        assert (await gate.reply_to(request)).outcome == "dropped"
        if writer.retries:
            assert (await gate.next_request()).digest == request.digest
        gate.stop_holding()
        assert not await asyncio.to_thread(reader.has, word)
    assert (await writing is None) == writer.retries  # The end of the gate has released the retry.
    assert reader.has(word) == writer.retries


@pytest.mark.parametrize("kind", ["error", "lose-reply"])
async def test_the_gate_injects_a_fault_that_it_was_offered(cluster, reader, writer, word, kind):
    async with open_gate(cluster.addresses["n1"], holds=writer.operation) as gate:
        writing = start_write(writer, word)
        request = await gate.next_request()
        await gate.decide(request, kind)
        reply = await gate.reply_to(request)
    assert (reply.fault, reply.outcome == "ok") == (kind, kind == "lose-reply")
    assert (await writing is None) == writer.retries
    assert reader.has(word) == (writer.retries or kind == "lose-reply")


# -- a whole node ------------------------------------------------------------------------------------------------------


@pytest.mark.extended
def test_all_protocols_count_once_survive_a_restart_and_are_reset():
    def connect_all(stack):
        env = cluster.env()
        names = [name for name in SERVED if name != "postgres" or "DATABASE_URL" in env]
        return {name: stack.enter_context(DRIVERS[name](cluster, env)) for name in names}

    with SyncLocalCluster(nodes=1, shards=1) as cluster, ExitStack() as stack:
        for name, driver in connect_all(stack).items():
            driver.create()
            driver.write("kept")
            with cluster.faults.slow(name, by="1ms"):
                driver.write("delayed")
            assert eventually(lambda name=name: counts_of(cluster, name) == (2, 0))

        cluster.restart("n1")  # All clients are still connected.
        assert "Traceback" not in (cluster.layout.root / "n1/node.log").read_text()
        drivers = connect_all(stack)
        assert [name for name, driver in drivers.items() if not driver.has("kept")] == ["memcached"]

        for driver in drivers.values():
            driver.write("old")
        cluster.reset()
        for name, driver in connect_all(stack).items():
            driver.create()
            assert not driver.has("old"), name
