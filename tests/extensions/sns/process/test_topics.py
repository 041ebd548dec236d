"""SNS on a real cluster: a publish reaches every subscribed queue across a kill, a backup and a restore."""

import json
import subprocess
import sys
from contextlib import closing

import boto3
import pytest
from botocore.config import Config
from botocore.exceptions import ClientError

from tenfold.client.sync_cluster import SyncLocalCluster

pytestmark = pytest.mark.long

QUEUES = [f"queue-{number}.fifo" for number in range(6)]
TOPIC = "arn:aws:sns:eu-west-1:000000000000:sales.fifo"
FIFO = {"ContentBasedDeduplication": "true"}


def connect(env, service, attempts=10):
    session = boto3.Session(env["AWS_ACCESS_KEY_ID"], env["AWS_SECRET_ACCESS_KEY"], region_name="eu-west-1")
    config = Config(retries={"total_max_attempts": attempts})
    return closing(session.client(service, endpoint_url=env["AWS_ENDPOINT_URL"], config=config))


def tenfold(directory, *arguments):
    command = [sys.executable, "-m", "tenfold", *map(str, arguments), "--dir", str(directory)]
    return subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True).stdout


def publish(sns, texts):
    entries = [{"Id": text, "Message": text, "MessageGroupId": "g"} for text in texts]
    sns.publish_batch(TopicArn=TOPIC, PublishBatchRequestEntries=entries)


def receive_until(sqs, queue, last):
    """Return the bodies of a queue's messages up to and including `last`."""
    bodies = []
    while last not in bodies:
        for message in sqs.receive_message(QueueUrl=queue, MaxNumberOfMessages=10, WaitTimeSeconds=20)["Messages"]:
            bodies.append(message["Body"])
            sqs.delete_message(QueueUrl=queue, ReceiptHandle=message["ReceiptHandle"])
    return bodies


def test_a_publish_reaches_every_queue_across_a_kill_of_all_nodes_and_a_restore(tmp_path):
    with SyncLocalCluster(nodes=3, shards=2, protocols=["sqs", "sns"], dir=tmp_path / "original") as cluster:
        with (
            connect(cluster.env(), "sns") as sns,
            connect(cluster.env(), "sns", attempts=1) as impatient,
            connect(cluster.env(), "sqs") as sqs,
        ):
            assert sns.create_topic(Name="sales.fifo", Attributes=FIFO | {"FifoTopic": "true"})["TopicArn"] == TOPIC
            for queue in QUEUES:
                sqs.create_queue(QueueName=queue, Attributes={"FifoQueue": "true"})
                arn = sqs.get_queue_attributes(QueueUrl=queue, AttributeNames=["QueueArn"])["Attributes"]["QueueArn"]
                assert arn == f"arn:aws:sqs:eu-west-1:000000000000:{queue}"
                sns.subscribe(TopicArn=TOPIC, Protocol="sqs", Endpoint=arn, Attributes={"RawMessageDelivery": "true"})
            with cluster.faults.throttle("sns", resource="sales.fifo"), pytest.raises(ClientError, match="Throttling"):
                publish(impatient, "x")
            publish(sns, "abc")
            cluster.kill(*cluster.addresses)
        cluster.restart(*cluster.addresses)
        with connect(cluster.env(), "sqs") as sqs:
            assert [receive_until(sqs, queue, "c") for queue in QUEUES] == [list("abc")] * len(QUEUES)
        tenfold(tmp_path / "original", "backup", tmp_path / "backup")

    restored = tmp_path / "restored"
    try:
        tenfold(restored, "restore", tmp_path / "backup", "--nodes", 1)
        env = json.loads(tenfold(restored, "env", "--json"))
        with connect(env, "sns") as sns, connect(env, "sqs") as sqs:
            publish(sns, "d")
            assert [receive_until(sqs, queue, "d") for queue in QUEUES] == [["d"]] * len(QUEUES)
    finally:
        tenfold(restored, "down")
