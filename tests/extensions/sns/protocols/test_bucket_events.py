"""A bucket's events reach the queues of an SNS topic, through boto3 and a real node."""

import json

import boto3
import pytest
from botocore.exceptions import ClientError

from tenfold import SyncLocalCluster

pytestmark = pytest.mark.long


def receive(queue, count):
    """Return the parsed bodies of a queue's next messages."""
    return [json.loads(queue.receive_messages(WaitTimeSeconds=20)[0].body) for _ in range(count)]


def test_each_subscription_gets_the_events_that_pass_its_filter(monkeypatch):
    with SyncLocalCluster(nodes=1, shards=2, protocols=["s3", "sns", "sqs"]) as cluster:
        for name, value in cluster.env().items():
            monkeypatch.setenv(name, value)
        session = boto3.Session()
        sns, sqs = session.resource("sns"), session.resource("sqs")
        bucket = session.resource("s3").create_bucket(Bucket="uploads")

        def notify(topic):
            rule = {"Id": "all", "TopicArn": topic.arn, "Events": ["s3:ObjectCreated:*"]}
            bucket.Notification().put(NotificationConfiguration={"TopicConfigurations": [rule]})
            assert bucket.Notification().topic_configurations == [rule]

        def subscribe(name, **attributes):
            queue = sqs.create_queue(QueueName=name)
            topic.subscribe(Protocol="sqs", Endpoint=queue.attributes["QueueArn"], Attributes=attributes)
            return queue

        with pytest.raises(ClientError, match="FIFO topic"):
            notify(sns.create_topic(Name="t.fifo", Attributes={"FifoTopic": "true"}))
        topic = sns.create_topic(Name="t")
        everything = subscribe("everything")
        notify(topic)
        policy = json.dumps({"Records": {"s3": {"object": {"key": [{"suffix": ".jpg"}]}}}})
        photos = subscribe("photos", RawMessageDelivery="true", FilterPolicyScope="MessageBody", FilterPolicy=policy)
        for key in ("a.txt", "b.jpg"):
            bucket.put_object(Key=key)

        test, _, wrapped = receive(everything, 3)
        assert json.loads(test["Message"])["Event"] == "s3:TestEvent"
        assert (wrapped["TopicArn"], wrapped["Subject"]) == (topic.arn, "Amazon S3 Notification")
        assert receive(photos, 1) == [json.loads(wrapped["Message"])]
