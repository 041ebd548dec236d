"""Tenfold and Apache Kafka respond alike to the same requests, except for the listed differences."""

import asyncio

import pytest

from tenfold.cluster.local.local_cluster import LocalCluster
from tenfold.extensions.kafka.protocols.kafka.messages import ApiKey
from tests.languages.kafka.connection import Connection
from tests.languages.kafka.generated import Generator
from tests.languages.kafka.known_differences import KNOWN_DIFFERENCES
from tests.languages.kafka.real_broker import real_brokers
from tests.languages.kafka.scenarios import SCENARIOS
from tests.languages.kafka.session import Session

pytestmark = pytest.mark.real_server


@pytest.fixture(scope="module")
def kafka_port(tmp_path_factory):
    with real_brokers(tmp_path_factory.mktemp("kafka")) as (broker,), Connection(broker.port) as connection:
        for key_type in 0, 1:  # The first lookup of a coordinator creates its internal topic.
            Session(connection, "", is_real=True).call(
                ApiKey.FIND_COORDINATOR, key_type=key_type, coordinator_keys=("a",)
            )
        yield broker.port


@pytest.fixture(scope="module")
def tenfold_port():
    with asyncio.Runner() as runner:
        cluster = runner.run(LocalCluster(nodes=1, shards=2, protocols=["kafka"]).__aenter__())
        yield int(cluster.env()["KAFKA_BOOTSTRAP_SERVERS"].rpartition(":")[2])
        runner.run(cluster.__aexit__())


def transcript(scenario, name, port, *, is_real):
    with Connection(port) as connection:
        session = Session(connection, name, is_real=is_real)
        scenario(session)
    assert session.transcript
    return session.transcript


def differences(expected, actual, field="value"):
    """Yield a line for each place in which two responses differ. Another error code hides the fields beside it."""
    if isinstance(expected, dict) and isinstance(actual, dict):
        has_same_error = expected.get("error_code") == actual.get("error_code")
        for name in expected | actual if has_same_error else ["error_code"]:
            yield from differences(expected.get(name), actual.get(name), name)
    elif isinstance(expected, list) and isinstance(actual, list):
        if len(expected) != len(actual):
            yield f"{field}: Kafka has {len(expected)}, Tenfold {len(actual)}"
            return
        for pair in zip(expected, actual, strict=True):
            yield from differences(*pair, field)
    elif expected != actual:
        yield f"{field}: Kafka {expected}, Tenfold {actual}"


@pytest.fixture
def compare(kafka_port, tenfold_port):
    def compare(scenario, name):
        """Return the differences of each step that has some."""
        expected = transcript(scenario, name, kafka_port, is_real=True)
        actual = transcript(scenario, name, tenfold_port, is_real=False)
        steps = {label: "; ".join(differences(expected.get(label), actual.get(label))) for label in expected | actual}
        different = {label: text for label, text in steps.items() if text}
        print(f"compared {len(steps)} steps")
        for label in different:
            print(f"{label}:\n  Kafka   {expected.get(label)}\n  Tenfold {actual.get(label)}")
        return different

    return compare


@pytest.mark.parametrize("scenario", SCENARIOS, ids=lambda scenario: scenario.__name__)
def test_a_written_scenario(compare, scenario):
    name = scenario.__name__
    assert compare(scenario, name) == KNOWN_DIFFERENCES.get(name, {})


@pytest.mark.parametrize("seed", range(30))
def test_generated_requests(compare, seed):
    assert not compare(lambda session: Generator(session, seed).run(steps=100), f"seed{seed}")
