"""Each error that Tenfold injects has the name and the labels that mongod gives that code on that command.

mongod's fail points take only a code. The server adds the labels by its own rules.
"""

import itertools
from contextlib import contextmanager
from functools import partial

import pytest
from bson import Int64
from pymongo import MongoClient

from tenfold import SyncLocalCluster
from tenfold.cluster.faults.kinds import Kind
from tenfold.cluster.faults.targets import behaviours_of
from tests.extensions.mongodb.protocols.written import aggregate, delete, find, insert, update

pytestmark = pytest.mark.real_server

WRITES = {
    "insert": insert({}),
    "update": update({}, {"$inc": {"n": 1}}),
    "delete": delete({}, 1),
    "findAndModify": {"findAndModify": "c", "update": {"$inc": {"n": 1}}},
}
READS = {"find": find(), "aggregate": aggregate(), "distinct": {"distinct": "c", "key": "n"}}
SITUATIONS = [
    *itertools.product(WRITES, ("alone", "retryable", "transaction")),
    *itertools.product((*READS, "getMore"), ("alone", "transaction")),
    *itertools.product(("count", "createIndexes", "listCollections"), ("alone",)),
    *itertools.product(("commitTransaction", "abortTransaction"), ("transaction",)),
    ("getMore", "change stream"),
]
COMMANDS = WRITES | READS | {"count": {"count": "c"}}
COMMANDS["createIndexes"] = {"createIndexes": "c", "indexes": [{"key": {"n": 1}, "name": "n"}]}
BEHAVIOURS = [behaviour for behaviour in behaviours_of("mongodb") if behaviour.fault in (Kind.ERROR, Kind.THROTTLE)]
RATE_OVERRIDE = "ingressRequestRateLimiterFractionalRateOverride"
REFILL_S = 100_000
"""The limiter admits one request in this time."""
NUMBERS = itertools.count(1)


@pytest.fixture(scope="module")
def cluster():
    with SyncLocalCluster(nodes=1, shards=1, protocols=["mongodb"]) as cluster:
        yield cluster


@contextmanager
def connected(address):
    with MongoClient(address, retryWrites=False, retryReads=False) as client:
        client.faults.c.insert_many({} for _ in range(100))
        yield client


@pytest.fixture(scope="module")
def clients(cluster, mongod_port):
    with connected(cluster.env()["MONGODB_URI"]) as ours, connected(f"127.0.0.1:{mongod_port}") as real:
        yield ours, real


@contextmanager
def fail_point(client, operation, code, is_applied):
    """Make mongod fail the next command. Only the fail point of `getMore` knows whether it reads a change stream."""
    name = "failGetMoreAfterCursorCheckout" if operation == "getMore" else "failCommand"
    error = {"writeConcernError": {"code": code, "errmsg": "failed"}} if is_applied else {"errorCode": code}
    client.admin.command("configureFailPoint", name, mode={"times": 1}, data={"failCommands": [operation], **error})
    yield
    client.admin.command("configureFailPoint", name, mode="off")


@contextmanager
def rate_limit(client):
    """Use up the capacity of mongod's own rate limiter, which has labels that no fail point adds."""
    with MongoClient(*client.address, appname="control") as control:
        set_parameter = partial(control.admin.command, "setParameter")
        override_rate = partial(control.admin.command, "configureFailPoint", RATE_OVERRIDE)
        set_parameter(ingressRequestRateLimiterApplicationExemptions={"appNames": ["control"]})
        override_rate(mode="alwaysOn", data={"rate": 1 / REFILL_S})
        set_parameter(ingressRequestAdmissionRatePerSec=1, ingressRequestAdmissionBurstCapacitySecs=REFILL_S)
        set_parameter(ingressRequestRateLimiterEnabled=True)
        try:
            assert any(not client.faults.command("count", "c", check=False)["ok"] for _ in range(10))
            yield
        finally:
            set_parameter(ingressRequestRateLimiterEnabled=False)


def error_under(fault, client, operation, situation):
    """Run a command under a fault. Return its error's code, name and labels, or None if it succeeds."""
    fields = {"txnNumber": Int64(next(NUMBERS))} if situation in ("retryable", "transaction") else {}
    with client.start_session(causal_consistency=False) as session:

        def send(command):
            database = client.admin if next(iter(command)).endswith("Transaction") else client.faults
            return database.command(command | fields, session=session, check=False)

        command = COMMANDS.get(operation, {operation: 1})
        if situation == "transaction":
            fields["autocommit"] = False
            assert send(insert({}) | {"startTransaction": True})["ok"]
        if operation == "getMore":
            opening = aggregate({"$changeStream": {}}) if situation == "change stream" else find(batchSize=1)
            command = {"getMore": send(opening)["cursor"]["id"], "collection": "c"}
        if operation == "commitTransaction" or (operation in WRITES and situation != "transaction"):
            command = command | {"writeConcern": {"w": "majority", "wtimeout": 60_000}}
        with fault():
            reply = send(command)
        if situation == "transaction":
            send({"abortTransaction": 1})
    code = reply.get("writeConcernError", reply).get("code")
    return code and (code, reply.get("codeName"), sorted(reply.get("errorLabels", ())))


@pytest.mark.parametrize("behaviour", BEHAVIOURS, ids=lambda it: f"{it.fault.value}-{it.code}-{it.applied}")
def test_an_injected_error_is_the_one_of_mongod(cluster, clients, behaviour):
    ours, real = clients
    injected, expected = {}, {}
    for operation, situation in SITUATIONS:
        if operation not in behaviour.operations:
            continue
        options = {"code": behaviour.code, "applied": behaviour.applied} if behaviour.code else {}
        fault = partial(getattr(cluster.faults, behaviour.fault.value), "mongodb", op=operation, **options)
        if error := error_under(fault, ours, operation, situation):  # Otherwise its precondition does not hold.
            injected[operation, situation] = error
            real_fault = partial(fail_point, real, operation, error[0], behaviour.applied)
            if behaviour.fault is Kind.THROTTLE:
                real_fault = partial(rate_limit, real)
            expected[operation, situation] = error_under(real_fault, real, operation, situation)
    assert injected
    assert not [
        f"{case}: {injected[case]}, but {expected[case]}" for case in injected if injected[case] != expected[case]
    ]
