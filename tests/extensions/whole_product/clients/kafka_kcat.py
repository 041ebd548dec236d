"""kcat, which has its own build of librdkafka."""

import os
import subprocess
import time

SERVERS = os.environ["KAFKA_BOOTSTRAP_SERVERS"]
SETTINGS = ("security.protocol", "sasl.mechanism", "sasl.username", "sasl.password", "ssl.ca.location")
VARIABLES = {setting: "KAFKA_" + setting.upper().replace(".", "_") for setting in SETTINGS}
KCAT = [
    "kcat",
    "-b",
    SERVERS,
    *(f"-X{setting}={os.environ[name]}" for setting, name in VARIABLES.items() if name in os.environ),
]
if "[" in SERVERS:  # Its librdkafka compares the certificate with an IPv6 address that is still in brackets.
    KCAT.append("-Xssl.endpoint.identification.algorithm=none")
TOPIC = "of-kcat"
FIRST = [f"first-{number}" for number in range(200)]
LAST = [f"last-{number}" for number in range(200)]


def kcat(*args, stdin=""):
    """Run kcat and return the sorted words of its output. Only errors about the killed broker are tolerated."""
    result = subprocess.run([*KCAT, *args], input=stdin, capture_output=True, text=True, timeout=30)
    assert not result.returncode and "ERROR" not in result.stderr.replace("ERROR: Local: Broker transport", ""), (
        result.stderr
    )
    return sorted(result.stdout.split())


def produce(values):
    lines = "".join(f"{value}:{value}\n" for value in values)
    kcat("-P", "-t", TOPIC, "-K:", "-X", "enable.idempotence=true", stdin=lines)


def wait_for_brokers(count):
    """Wait until Metadata lists this many brokers. It should drop one that has been silent for 9 s."""
    deadline = time.monotonic() + 30
    while (listed := kcat("-L", "-t", TOPIC).count("broker") - 1) != count:  # The heading has the word too.
        assert time.monotonic() < deadline, f"Metadata still lists {listed} brokers"


def before():
    produce(FIRST)
    assert kcat("-G", TOPIC, "-q", "-c", "200", "-X", "auto.offset.reset=earliest", TOPIC) == sorted(FIRST)


def after():
    produce(LAST)
    assert kcat("-C", "-t", TOPIC, "-o", "beginning", "-e", "-q") == sorted(FIRST + LAST)
    assert TOPIC in " ".join(kcat("-L"))
