"""SQS through boto3: standard and FIFO queues, limits, visibility timeouts, dead letters and redrive."""

import json
import time
from urllib.error import HTTPError
from urllib.request import urlopen

import boto3
import pytest
from botocore.exceptions import ClientError

sqs = boto3.client("sqs")
ARN_PREFIX = "arn:aws:sqs:us-east-1:000000000000:"
FIFO = {"FifoQueue": "true", "VisibilityTimeout": "5"}


def receive_all(url, expected):
    """Receive and delete messages until all `expected` bodies have arrived, and return the bodies in order."""
    order = []
    while not expected <= set(order):
        for message in sqs.receive_message(QueueUrl=url, MaxNumberOfMessages=10, WaitTimeSeconds=2).get("Messages", ()):
            sqs.delete_message(QueueUrl=url, ReceiptHandle=message["ReceiptHandle"])
            order.append(message["Body"])
    return order


def expect_error(pattern, call, **request):
    with pytest.raises(ClientError, match=pattern):
        call(**request)


def send_once(url, number):
    """Send a message that is deduplicated by `number`, and return its id."""
    group = {"MessageGroupId": "group", "MessageDeduplicationId": str(number)}
    return sqs.send_message(QueueUrl=url, MessageBody=f"step {number}", **group)["MessageId"]


POISON = {f"poison {number}" for number in range(3)}


def check_dead_lettering(dead_letter_url):
    """Messages that are received too often move to the dead-letter queue, and keep their ids and trace headers."""
    policy = json.dumps({"deadLetterTargetArn": ARN_PREFIX + "graves", "maxReceiveCount": 2})
    url = sqs.create_queue(QueueName="risky", Attributes={"RedrivePolicy": policy})["QueueUrl"]
    trace = {"AWSTraceHeader": {"DataType": "String", "StringValue": "Root=1-5759e988-bd862e3fe1be46a994272793"}}
    sent_ids = {
        sqs.send_message(QueueUrl=url, MessageBody=body, MessageSystemAttributes=trace)["MessageId"] for body in POISON
    }
    for _ in range(2):
        messages = sqs.receive_message(QueueUrl=url, MaxNumberOfMessages=10, WaitTimeSeconds=5)["Messages"]
        entries = [
            {"Id": message["MessageId"], "ReceiptHandle": message["ReceiptHandle"], "VisibilityTimeout": 0}
            for message in messages
        ]
        assert len(sqs.change_message_visibility_batch(QueueUrl=url, Entries=entries)["Successful"]) == len(POISON)
    assert "Messages" not in sqs.receive_message(QueueUrl=url), "they have had their two receives"
    names = ["AWSTraceHeader", "DeadLetterQueueSourceArn"]
    expected_attributes = {
        "AWSTraceHeader": trace["AWSTraceHeader"]["StringValue"],
        "DeadLetterQueueSourceArn": ARN_PREFIX + "risky",
    }
    received_ids = set()
    while received_ids != sent_ids:
        response = sqs.receive_message(
            QueueUrl=dead_letter_url,
            MessageSystemAttributeNames=names,
            MaxNumberOfMessages=10,
            WaitTimeSeconds=10,
            VisibilityTimeout=0,
        )
        for message in response.get("Messages", ()):
            assert message["Attributes"] == expected_attributes
            received_ids.add(message["MessageId"])


def redrive():
    """Redrive the dead letters: first in a slow task that is cancelled, and then all of them."""
    url, dead_letter_url = (sqs.get_queue_url(QueueName=name)["QueueUrl"] for name in ("risky", "graves"))
    assert sqs.list_dead_letter_source_queues(QueueUrl=dead_letter_url)["queueUrls"] == [url]
    handle = sqs.start_message_move_task(SourceArn=ARN_PREFIX + "graves", MaxNumberOfMessagesPerSecond=1)["TaskHandle"]
    expect_error("already a task running", sqs.start_message_move_task, SourceArn=ARN_PREFIX + "graves")
    sqs.cancel_message_move_task(TaskHandle=handle)
    moved = wait_for_move_task("CANCELLED")
    expect_error("Only active tasks", sqs.cancel_message_move_task, TaskHandle=handle)
    sqs.start_message_move_task(SourceArn=ARN_PREFIX + "graves", DestinationArn=ARN_PREFIX + "risky")
    assert moved + wait_for_move_task("COMPLETED") <= len(POISON)  # a move with an unknown outcome is not counted
    assert sorted(receive_all(url, POISON)) == sorted(POISON)


def wait_for_move_task(status):
    """Wait until the latest move task has `status`, and return how many messages it has moved."""
    while (move := sqs.list_message_move_tasks(SourceArn=ARN_PREFIX + "graves")["Results"][0])["Status"] != status:
        assert move["Status"] in ("RUNNING", "CANCELLING")
        time.sleep(0.1)
    return move["ApproximateNumberOfMessagesMoved"]


def log_lines():
    """Return the lines of a file system's log as pairs of text and block. The block is the message group."""
    return [(f"line {number}: packet {number % 3} received", f"blk_{number * number % 17}") for number in range(60)]


def write_log():
    """Send the log, receive some lines and delete half of those. The queue's tags record which ones."""
    url = sqs.create_queue(QueueName="log.fifo", Attributes=FIFO)["QueueUrl"]
    for start in range(0, 60, 10):
        lines = enumerate(log_lines()[start : start + 10], start)
        entries = [
            {"Id": str(number), "MessageBody": line, "MessageGroupId": block, "MessageDeduplicationId": str(number)}
            for number, (line, block) in lines
        ]
        assert len(sqs.send_message_batch(QueueUrl=url, Entries=entries)["Successful"]) == 10
    received = sqs.receive_message(QueueUrl=url, MaxNumberOfMessages=10)["Messages"]
    deleted = received[: len(received) // 2]
    for message in deleted:
        sqs.delete_message(QueueUrl=url, ReceiptHandle=message["ReceiptHandle"])
    sqs.tag_queue(QueueUrl=url, Tags={message["Body"]: str(position) for position, message in enumerate(deleted)})


def read_log():
    """Receive the rest of the log, and check the order within each block."""
    url = sqs.get_queue_url(QueueName="log.fifo")["QueueUrl"]
    tags = sqs.list_queue_tags(QueueUrl=url)["Tags"]
    received = sorted(tags, key=tags.get)
    received += receive_all(url, {line for line, _ in log_lines()} - set(received))
    for block in {block for _, block in log_lines()}:
        lines = [line for line, line_block in log_lines() if line_block == block]
        assert [line for line in received if line in lines] == lines, "in order, and without duplicates"


def before():
    url = sqs.create_queue(QueueName="jobs", Attributes={"VisibilityTimeout": "5"})["QueueUrl"]
    sqs.send_message(QueueUrl=url, MessageBody="first")
    receive_all(url, {"first"})
    entries = [{"Id": str(number), "MessageBody": f"kept {number}"} for number in range(10)]
    assert len(sqs.send_message_batch(QueueUrl=url, Entries=entries)["Successful"]) == 10

    small = sqs.create_queue(QueueName="small", Attributes={"MaximumMessageSize": "1024"}, tags={"a": "1"})["QueueUrl"]
    expect_error("DelaySeconds", sqs.send_message, QueueUrl=small, MessageBody="x", DelaySeconds=901)
    expect_error("1024", sqs.send_message, QueueUrl=small, MessageBody="x" * 1025)
    invalid_number = {"count": {"DataType": "Number", "StringValue": "many"}}
    expect_error(
        "cast the value to a number",
        sqs.send_message,
        QueueUrl=small,
        MessageBody="x",
        MessageAttributes=invalid_number,
    )
    large_entries = [{"Id": str(number), "MessageBody": "x" * 600_000} for number in range(2)]
    expect_error("BatchRequestTooLong", sqs.send_message_batch, QueueUrl=url, Entries=large_entries)
    expect_error("RequestEntityTooLarge", sqs.send_message, QueueUrl=url, MessageBody="x" * 17_000_000)
    batch = [{"Id": "good", "MessageBody": "x"}, {"Id": "bad", "MessageBody": "x" * 1025}]
    response = sqs.send_message_batch(QueueUrl=small, Entries=batch)
    assert ([entry["Id"] for entry in response["Successful"]], [entry["Id"] for entry in response["Failed"]]) == (
        ["good"],
        ["bad"],
    )
    sqs.untag_queue(QueueUrl=small, TagKeys=["a"])
    assert not sqs.list_queue_tags(QueueUrl=small).get("Tags")
    expect_error(
        "must be configured as a Dead Letter Queue", sqs.start_message_move_task, SourceArn=ARN_PREFIX + "small"
    )
    check_dead_lettering(sqs.create_queue(QueueName="graves")["QueueUrl"])

    with pytest.raises(HTTPError) as rejection:  # the query protocol, which SDKs used until 2023
        urlopen(small, data=b"Action=SendMessage&MessageBody=x", timeout=10)
    assert b"AWS.SimpleQueueService.UnsupportedOperation" in rejection.value.read()

    sqs.receive_message(QueueUrl=small, VisibilityTimeout=1)
    start = time.monotonic()
    assert sqs.receive_message(QueueUrl=small, WaitTimeSeconds=20)["Messages"], (
        "a long poll returns a message whose visibility timeout ends"
    )
    assert time.monotonic() - start < 10

    write_log()
    fifo = sqs.create_queue(QueueName="steps.fifo", Attributes=FIFO)["QueueUrl"]
    sqs.tag_queue(QueueUrl=fifo, Tags={str(number): send_once(fifo, number) for number in range(3)})


def after():
    url = sqs.get_queue_url(QueueName="jobs")["QueueUrl"]
    receive_all(url, {f"kept {number}" for number in range(10)})
    sqs.send_message(QueueUrl=url, MessageBody="last")
    receive_all(url, {"last"})
    redrive()
    read_log()
    fifo = sqs.get_queue_url(QueueName="steps.fifo")["QueueUrl"]
    ids_by_number = sqs.list_queue_tags(QueueUrl=fifo)["Tags"]
    assert ids_by_number == {str(number): send_once(fifo, number) for number in range(3)}, (
        "the duplicates are still recognised"
    )
    send_once(fifo, 3)
    assert receive_all(fifo, {"step 3"}) == [f"step {number}" for number in range(4)]
    sqs.purge_queue(QueueUrl=url)
    sqs.delete_queue(QueueUrl=url)
    expect_error("NonExistentQueue", sqs.get_queue_url, QueueName="jobs")
