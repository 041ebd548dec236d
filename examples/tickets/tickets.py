"""A ticket shop behind a gateway. It holds a seat, sells it, and queues the payment. See README.md.

python tickets.py setup|shop|payments [--naive]
"""

import json
import os
import sys
import uuid
from http import HTTPStatus
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qsl, urlsplit

import boto3
import redis
from elasticsearch import Elasticsearch
from seats import create_item_table, dynamodb, open_seats

NAIVE = "--naive" in sys.argv
EVENTS = {"jazz": "Jazz on the roof", "opera": "The Magic Flute", "derby": "Football derby"}
SEATS = ("A1", "A2", "A3", "A4")
HOLD_S = 1.0
SEAT_MAP_TTL_S = 2

holds = redis.Redis.from_url(os.environ["REDIS_URL"])
cache = redis.Redis.from_url(os.environ["REDIS_CACHE_URL"])
search = Elasticsearch(os.environ["ELASTICSEARCH_URL"])
sqs = boto3.client("sqs")


def buy(event: str, seat: str, buyer: str) -> bool:
    """Sell a seat if it is free, and return whether the buyer has it. A buyer may safely repeat the order."""
    with open_seats() as seats, holds.lock(f"hold:{seat}", timeout=HOLD_S, raise_on_release_error=False):
        if NAIVE:  # The mistake: trust the hold, although it can expire before the sale is written.
            token = None
        else:  # The fix: take a fencing token. From here on, the store refuses the sales of earlier holders.
            token = int(holds.incr("fencing-token"))
            seats.fence(seat, token)
        if seat not in dict(seats.tickets()):
            print(f"{buyer} holds {seat} and sees that it is free")
            seats.sell(seat, buyer, token)
        if (seat, buyer) not in seats.tickets():
            return False
    print(f"{buyer} has bought {seat}")
    cache.delete(f"free:{event}")
    payments = sqs.get_queue_url(QueueName="payments")["QueueUrl"]
    sqs.send_message(QueueUrl=payments, MessageBody=json.dumps({"seat": seat, "buyer": buyer}))
    return True


def list_tickets() -> list[tuple[str, str]]:
    with open_seats() as seats:
        return list(seats.tickets())


def free_seats(event: str) -> list[str]:
    """Return the seat map. It may be a little out of date, because only `buy` decides who gets a seat."""
    if cached := cache.get(f"free:{event}"):
        return list(json.loads(cached))
    sold = dict(list_tickets())
    free = [f"{event}-{seat}" for seat in SEATS if f"{event}-{seat}" not in sold]
    cache.set(f"free:{event}", json.dumps(free), ex=SEAT_MAP_TTL_S)
    return free


class Shop(BaseHTTPRequestHandler):
    """The HTTP API. If a handler raises, the gateway answers 502 and the client tries again."""

    def do_GET(self) -> None:
        url = urlsplit(self.path)
        query = dict(parse_qsl(url.query))
        if url.path == "/events":
            hits = search.search(index="events", query={"match": {"title": query.get("q", "")}})["hits"]["hits"]
            self.reply(HTTPStatus.OK, [hit["_id"] for hit in hits])
        elif url.path == "/seats" and query.get("event") in EVENTS:
            self.reply(HTTPStatus.OK, free_seats(query["event"]))
        elif url.path == "/tickets":
            self.reply(HTTPStatus.OK, list_tickets())
        else:
            self.reply(HTTPStatus.NOT_FOUND, "no such page")

    def do_POST(self) -> None:
        order = dict(parse_qsl(urlsplit(self.path).query))
        event, _, place = order.get("seat", "").partition("-")
        if event not in EVENTS or place not in SEATS or "buyer" not in order:
            self.reply(HTTPStatus.BAD_REQUEST, "an order needs a buyer and a seat, such as jazz-A1")
        elif buy(event, order["seat"], order["buyer"]):
            self.reply(HTTPStatus.CREATED, "the seat is yours")
        else:
            self.reply(HTTPStatus.CONFLICT, "someone else was faster")

    def reply(self, status: HTTPStatus, document: object) -> None:
        body = json.dumps(document).encode()
        self.send_response_only(status)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


def serve_shop() -> None:
    """Listen on a free port, and put the gateway in front of it."""
    from tenfold.client.sync import SyncClient

    server = ThreadingHTTPServer(("127.0.0.1", 0), Shop)
    orders = {"services": "shop", "policies": [{"limit": {"rate": 20, "per_s": 1, "by": "address"}}]}
    routes = {"/events": "shop", "/seats": "shop", "/tickets": "shop", "/orders": orders}
    with SyncClient.from_directory(os.environ.get("TENFOLD_DIR", ".tenfold")) as client:
        client.edge.apply({"services": {"shop": f"127.0.0.1:{server.server_port}"}, "routes": routes})
    server.serve_forever()


def collect_payments() -> None:
    """Charge a card for each message. The table stands in for a payment provider, which keeps one charge per key."""
    payments = sqs.get_queue_url(QueueName="payments")["QueueUrl"]
    while True:
        for message in sqs.receive_message(QueueUrl=payments, WaitTimeSeconds=1).get("Messages", []):
            order = json.loads(message["Body"])
            if NAIVE:  # The mistake: every message is a new charge, even one that a retry has repeated.
                key = str(uuid.uuid4())
            else:  # The fix: an idempotency key, which is the same for every copy of the order.
                key = f"{order['seat']}/{order['buyer']}"
            charge = {"id": {"S": key}, "seat": {"S": order["seat"]}, "buyer": {"S": order["buyer"]}}
            dynamodb.put_item(TableName="charges", Item=charge)
            print(f"charging {order['buyer']} for {order['seat']} under the key {key}")
            sqs.delete_message(QueueUrl=payments, ReceiptHandle=message["ReceiptHandle"])


def setup() -> None:
    with open_seats() as seats:
        seats.create()
    create_item_table("charges")
    sqs.create_queue(QueueName="payments", Attributes={"VisibilityTimeout": "10"})
    for event, title in EVENTS.items():
        search.index(index="events", id=event, document={"title": title})
    search.indices.refresh(index="events")


if __name__ == "__main__":
    {"setup": setup, "shop": serve_shop, "payments": collect_payments}[sys.argv[1]]()
