"""A photo service. Browsers upload straight to a bucket, workers make thumbnails, and a CDN serves them.

python photos.py setup | serve [PORT] | work [--naive] | upload URL | check URL
"""

import io
import json
import os
import sys
import time
import uuid
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from urllib.request import Request, urlopen

import boto3
from botocore.config import Config
from botocore.exceptions import BotoCoreError, ClientError
from PIL import Image, ImageOps

NAIVE = "--naive" in sys.argv
BUCKET = "photos"
QUEUE = "uploads"
RETRY_AFTER_S = 1  # the queue's visibility timeout; a real service allows more than its slowest job takes
THUMBNAIL_SIZE = (200, 200)
COLOURS = ("red", "orange", "gold", "green", "blue", "purple")  # of the photos that `upload` sends
EMPTY_POLLS_MAX = 12  # `upload` stops waiting for missing photos when it finds the queue empty this often in a row

s3 = boto3.client("s3")
worker_s3 = boto3.client("s3", config=Config(retries={"total_max_attempts": 1}))  # The queue repeats a failed job.
cdn = boto3.client("s3", endpoint_url=os.environ["TENFOLD_EDGE_URL"])  # It only signs URLs.
sqs = boto3.client("sqs")
dynamodb = boto3.resource("dynamodb")
table = dynamodb.Table("photos")


def setup() -> None:
    """Create the table, the bucket, and a queue that receives a notification of each upload."""
    dynamodb.create_table(
        TableName=table.name,
        KeySchema=[{"AttributeName": "id", "KeyType": "HASH"}],
        AttributeDefinitions=[{"AttributeName": "id", "AttributeType": "S"}],
        BillingMode="PAY_PER_REQUEST",
    )
    # A file that is not an image fails every time, so it ends up in a dead-letter queue.
    redrive = json.dumps({"deadLetterTargetArn": create_queue("failed-uploads"), "maxReceiveCount": 10})
    notification = {
        "QueueArn": create_queue(QUEUE, VisibilityTimeout=str(RETRY_AFTER_S), RedrivePolicy=redrive),
        "Events": ["s3:ObjectCreated:*"],
        "Filter": {"Key": {"FilterRules": [{"Name": "prefix", "Value": "originals/"}]}},
    }
    s3.create_bucket(Bucket=BUCKET)
    s3.put_bucket_notification_configuration(
        Bucket=BUCKET, NotificationConfiguration={"QueueConfigurations": [notification]}, SkipDestinationValidation=True
    )


def create_queue(name: str, **attributes: str) -> str:
    """Create a queue and return its ARN."""
    queue_url = sqs.create_queue(QueueName=name, Attributes=attributes)["QueueUrl"]
    return str(sqs.get_queue_attributes(QueueUrl=queue_url, AttributeNames=["QueueArn"])["Attributes"]["QueueArn"])


class Site(BaseHTTPRequestHandler):
    """The page and its API. It hands out signed URLs, so no image passes through it."""

    def do_POST(self) -> None:
        """Return a URL to which the browser may upload one photo."""
        target = {"Bucket": BUCKET, "Key": f"originals/{uuid.uuid4().hex[:12]}"}
        self.respond("text/plain", s3.generate_presigned_url("put_object", target, ExpiresIn=300).encode())

    def do_GET(self) -> None:
        """Return the page, or at /gallery the records, each with the CDN's URL of its thumbnail."""
        if self.path != "/gallery":
            self.respond("text/html", Path(__file__).with_name("index.html").read_bytes())
            return
        records = table.scan(ConsistentRead=True)["Items"]
        for record in records:
            thumbnail = {"Bucket": BUCKET, "Key": f"thumbnails/{record['id']}"}
            record["url"] = cdn.generate_presigned_url("get_object", thumbnail, ExpiresIn=300)
        self.respond("application/json", json.dumps(records).encode())

    def respond(self, content_type: str, body: bytes) -> None:
        self.send_response(200)
        self.send_header("Content-Type", content_type)
        self.end_headers()
        self.wfile.write(body)


def serve(port: str = "3000") -> None:
    with ThreadingHTTPServer(("127.0.0.1", int(port)), Site) as server:
        print(f"http://localhost:{server.server_port}", flush=True)
        server.serve_forever()


def process(photo_id: str) -> None:
    """Store a photo's thumbnail, then its record. Both are keyed by the photo, so a second run changes nothing."""
    original = worker_s3.get_object(Bucket=BUCKET, Key=f"originals/{photo_id}")["Body"].read()
    image = ImageOps.exif_transpose(Image.open(io.BytesIO(original)))
    record = {"id": photo_id, "size": f"{image.width}x{image.height}"}
    image.thumbnail(THUMBNAIL_SIZE)
    thumbnail = io.BytesIO()
    image.convert("RGB").save(thumbnail, "JPEG")
    key = f"thumbnails/{photo_id}"
    worker_s3.put_object(Bucket=BUCKET, Key=key, Body=thumbnail.getvalue(), ContentType="image/jpeg")
    table.put_item(Item=record)
    print(f"{photo_id}: stored the thumbnail and the record")


def work() -> None:
    queue_url = sqs.get_queue_url(QueueName=QUEUE)["QueueUrl"]
    while True:
        for message in sqs.receive_message(QueueUrl=queue_url, WaitTimeSeconds=10).get("Messages", []):
            (event,) = json.loads(message["Body"])["Records"]
            photo_id = event["s3"]["object"]["key"].removeprefix("originals/")
            try:
                if NAIVE:  # The mistake: once the message is deleted, nothing remembers that there is work to do.
                    sqs.delete_message(QueueUrl=queue_url, ReceiptHandle=message["ReceiptHandle"])
                    print(f"{photo_id}: deleted the message")
                    process(photo_id)
                else:  # The fix: delete it last. After a failure or a crash, the queue delivers it again.
                    process(photo_id)
                    sqs.delete_message(QueueUrl=queue_url, ReceiptHandle=message["ReceiptHandle"])
            except (BotoCoreError, ClientError, OSError) as error:
                print(f"{photo_id}: FAILED: {error}")


def upload(site: str) -> None:
    """Upload photos as the page does, and wait until all have a record or the workers have nothing left to do."""
    for colour in COLOURS:
        photo = io.BytesIO()
        Image.new("RGB", (800, 600), colour).save(photo, "PNG")
        upload_url = urlopen(Request(f"{site}/uploads", method="POST")).read().decode()
        urlopen(Request(upload_url, photo.getvalue(), {"Content-Type": ""}, method="PUT")).close()
    print(f"uploaded {len(COLOURS)} photos")
    upload_count = len(uploaded_ids())
    empty_polls = 0
    while table.scan(ConsistentRead=True)["Count"] < upload_count and empty_polls < EMPTY_POLLS_MAX:
        time.sleep(0.2)
        empty_polls = 0 if queue_length() else empty_polls + 1


def queue_length() -> int:
    """Return the number of messages that are waiting or being worked on."""
    queue_url = sqs.get_queue_url(QueueName=QUEUE)["QueueUrl"]
    names = ["ApproximateNumberOfMessages", "ApproximateNumberOfMessagesNotVisible"]
    return sum(map(int, sqs.get_queue_attributes(QueueUrl=queue_url, AttributeNames=names)["Attributes"].values()))


def uploaded_ids() -> list[str]:
    originals = s3.list_objects_v2(Bucket=BUCKET, Prefix="originals/").get("Contents", [])
    return [original["Key"].removeprefix("originals/") for original in originals]


def check(site: str) -> None:
    """Compare the gallery with the bucket, and download each thumbnail through the CDN."""
    gallery = json.load(urlopen(f"{site}/gallery"))
    uploads = uploaded_ids()
    problems = []
    for photo_id in uploads:
        urls = [record["url"] for record in gallery if record["id"] == photo_id]
        if len(urls) != 1:
            problems.append(f"{photo_id} was uploaded, but has {len(urls)} records in the gallery")
            continue
        try:
            Image.open(urlopen(urls[0])).load()
        except OSError as error:
            problems.append(f"{photo_id} has a record, but no thumbnail: {error}")
    if problems:
        problems.append(f"The queue has {queue_length()} messages left from which a worker could try again.")
        sys.exit("\n".join(["Invariant broken: every upload gets exactly one record and a thumbnail.", *problems]))
    print(f"Invariant holds: each of {len(uploads)} uploads has exactly one record and a thumbnail.")


if __name__ == "__main__":
    match [word for word in sys.argv[1:] if word != "--naive"]:
        case ["setup"]:
            setup()
        case ["serve", *port]:
            serve(*port)
        case ["work"]:
            work()
        case ["upload", site]:
            upload(site)
        case ["check", site]:
            check(site)
        case _:
            sys.exit(__doc__)
