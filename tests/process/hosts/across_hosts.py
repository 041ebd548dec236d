"""A client program that writes one value into every service at one host, and reads it at each of the others.

The variable HOSTS is a JSON list with the output of `tenfold env` for each live host. VALUE is the value.
"""

import json
import os
import ssl
from http.server import BaseHTTPRequestHandler, HTTPServer
from urllib.request import Request, urlopen

ORIGIN_PORT = 9000
CHUNKED_COPIES = 3000
"""An object of this many copies of the value is stored in chunk files, and not in the log."""
TIMEOUT_S = 60
VALUE = os.environ["VALUE"]
HOSTS = json.loads(os.environ.get("HOSTS", "[]"))


def serve_origin():
    """Serve the value and this host's name on loopback, so that the edge's own fetch never crosses the network."""

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self):
            self.send_response(200)
            self.send_header("Cache-Control", "max-age=600")
            self.end_headers()
            self.wfile.write(f"{VALUE} from {os.environ['ORIGIN']} for {self.headers['X-Forwarded-For']}".encode())

    HTTPServer(("127.0.0.1", ORIGIN_PORT), Handler).serve_forever()


def aws(service, host):
    import boto3

    credentials = {
        "aws_access_key_id": host["AWS_ACCESS_KEY_ID"],
        "aws_secret_access_key": host["AWS_SECRET_ACCESS_KEY"],
    }
    endpoint = {"endpoint_url": host["AWS_ENDPOINT_URL"], "verify": host["AWS_CA_BUNDLE"]}
    return boto3.client(service, region_name=host["AWS_REGION"], **endpoint, **credentials)


def fetch(url, host, **headers):
    tls = ssl.create_default_context(cafile=host["TENFOLD_CA_FILE"])
    with urlopen(Request(url, headers=headers), context=tls, timeout=TIMEOUT_S) as response:
        return response.read().decode()


def native(host):
    from tenfold import SyncClient

    return SyncClient(host["TENFOLD_ADDRESS"], token=host["TENFOLD_TOKEN"], deadline_s=TIMEOUT_S)


def postgres(host):
    import psycopg

    return psycopg.connect(host["DATABASE_URL"], sslrootcert=host["PGSSLROOTCERT"], autocommit=True)


def create():
    """Create the bucket, the queue and the table."""
    host = HOSTS[0]
    aws("s3", host).create_bucket(Bucket="across")
    aws("sqs", host).create_queue(QueueName="across")
    with postgres(host) as database:
        database.execute("create table across (step text, value text)")


def write_and_read(step):
    """Write under the name `step`, and check that every host has the values of this and all earlier steps."""
    import redis

    writer = HOSTS[-1]
    with native(writer) as client:
        client.kv.put(f"across/{step}", VALUE)
    body = VALUE * CHUNKED_COPIES
    aws("s3", writer).put_object(Bucket="across", Key=f"{step}/plain", Body=body)
    aws("s3", writer).put_object(Bucket="across", Key=f"{step}/encrypted", Body=body, ServerSideEncryption="AES256")
    redis.Redis.from_url(writer["REDIS_URL"]).set(f"across/{step}", VALUE)
    redis.Redis.from_url(writer["REDIS_CACHE_URL"]).mset({f"across/{step}/{n}": VALUE for n in range(20)})
    for host in HOSTS:
        with postgres(host) as database:
            database.execute("insert into across values (%s, %s)", [step, VALUE])
    for host in HOSTS:
        check_stored(host, step)
        check_messages(writer, host)


def check_stored(host, step):
    import redis

    steps = range(step + 1)
    with native(host) as client:
        assert [client.kv.get(f"across/{earlier}").value.decode() for earlier in steps] == [VALUE] * len(steps)
    s3 = aws("s3", host)
    for key in (f"{earlier}/{kind}" for earlier in steps for kind in ("plain", "encrypted")):
        url = s3.generate_presigned_url("get_object", {"Bucket": "across", "Key": key})
        assert fetch(url, host) == VALUE * CHUNKED_COPIES, key
    durable = redis.Redis.from_url(host["REDIS_URL"], decode_responses=True)
    assert durable.mget(f"across/{earlier}" for earlier in steps) == [VALUE] * len(steps)
    cache = redis.Redis.from_url(host["REDIS_CACHE_URL"], decode_responses=True)
    assert cache.mget(f"across/{step}/{n}" for n in range(20)) == [VALUE] * 20
    with postgres(host) as database:
        rows = database.execute("select distinct step, value from across order by step").fetchall()
    assert rows == [(str(earlier), VALUE) for earlier in steps]


def check_messages(sender, receiver):
    """Pub/Sub and a queue deliver from one host to another, and a queue's URL leads to the host that was asked."""
    import redis

    with redis.Redis.from_url(receiver["REDIS_URL"], decode_responses=True).pubsub() as subscription:
        subscription.subscribe("across")
        assert subscription.get_message(timeout=TIMEOUT_S)["type"] == "subscribe"
        redis.Redis.from_url(sender["REDIS_URL"]).publish("across", VALUE)
        assert subscription.get_message(timeout=TIMEOUT_S)["data"] == VALUE
    sqs = aws("sqs", receiver)
    url = sqs.get_queue_url(QueueName="across")["QueueUrl"]
    assert url.startswith(receiver["AWS_ENDPOINT_URL"] + "/"), url
    aws("sqs", sender).send_message(QueueUrl=url, MessageBody=VALUE)
    (message,) = sqs.receive_message(QueueUrl=url, WaitTimeSeconds=20)["Messages"]
    sqs.delete_message(QueueUrl=url, ReceiptHandle=message["ReceiptHandle"])
    assert message["Body"] == VALUE


def check_shield():
    """Each host has an origin of its own, so equal pages prove that one edge fetched for all, for the real client."""
    for attempt in range(1000):  # An edge uses the others once they have registered.
        pages = {fetch(f"{host['TENFOLD_EDGE_URL']}/shielded/{attempt}", host, Host="tenfold.test") for host in HOSTS}
        if len(pages) == 1:
            (page,) = pages
            assert page.startswith(VALUE) and page.endswith(" for 10.77.0.254"), page
            break
    else:
        raise AssertionError(f"the edges do not share their caches: {pages}")
    for number in range(10):  # A shield also serves requests that were for the name of another node.
        assert fetch(f"{HOSTS[0]['TENFOLD_EDGE_URL']}/shielded/own/{number}", HOSTS[0]).startswith(VALUE)
