"""Ride dispatch: a bounded queue absorbs a burst of requests, and each gets the nearest free driver. See README.md.

python rides.py setup|dispatch|request|check [--naive]
"""

import json
import os
import random
import sys
import time
from collections import defaultdict
from typing import cast

import boto3
import redis
from botocore.config import Config
from botocore.exceptions import ClientError, ConnectionError, HTTPClientError

NAIVE = "--naive" in sys.argv
PICKUP_POINTS = [(13.30 + 0.015 * number, 52.51) for number in range(8)]
"""Longitudes and latitudes along one avenue, a kilometre apart."""
DRIVERS = 24
RIDES = 20
QUEUE_LENGTH_MAX = 4
SEARCH_RADIUS_KM = 5
RIDE_S_MAX = 3600
"""A driver's lock expires after this long, in case nobody ends the ride."""
BACKOFF_S = 0.05
BACKOFF_S_MAX = 1.0

database = redis.Redis.from_url(os.environ["REDIS_URL"], decode_responses=True)


def setup() -> None:
    """Create the queue, and park the drivers near the pickup points."""
    from tenfold.client.sync import SyncClient

    # SQS has no setting for the length of a queue, so this one call uses Tenfold's own client.
    with SyncClient.from_directory(os.environ.get("TENFOLD_DIR", ".tenfold")) as client:
        client.queue.create("requests", max_length=QUEUE_LENGTH_MAX)
    draw = random.Random(os.environ.get("TENFOLD_SEED"))
    for number in range(1, DRIVERS + 1):
        point = PICKUP_POINTS[number % len(PICKUP_POINTS)]
        longitude, latitude = (degrees + draw.uniform(-0.002, 0.002) for degrees in point)
        database.geoadd("drivers", [longitude, latitude, f"driver-{number}"])


def request_rides() -> None:
    """The parade is over, and everybody wants a ride at once. A full queue makes the riders wait (backpressure)."""
    # boto3 would retry by itself, but only a few times.
    sqs = boto3.resource("sqs", config=Config(retries={"total_max_attempts": 1}))
    queue = sqs.get_queue_by_name(QueueName="requests")
    for number in range(1, RIDES + 1):
        ride = f"ride-{number}"
        pickup = PICKUP_POINTS[number % len(PICKUP_POINTS)]
        backoff_s = BACKOFF_S
        while True:
            try:
                queue.send_message(MessageBody=json.dumps({"ride": ride, "pickup": pickup}))
                break
            except (ClientError, ConnectionError, HTTPClientError) as error:
                print(f"{ride} has to wait: {error}")
                time.sleep(random.uniform(backoff_s / 2, backoff_s))
                backoff_s = min(2 * backoff_s, BACKOFF_S_MAX)


def nearby_drivers(longitude: float, latitude: float) -> list[str]:
    """Return the drivers around a position, nearest first."""
    drivers = database.geosearch(
        "drivers", longitude=longitude, latitude=latitude, radius=SEARCH_RADIUS_KM, unit="km", sort="ASC"
    )
    return cast(list[str], drivers)


def lock_driver(driver: str, ride: str) -> bool:
    """Reserve a driver for a ride, and return whether that worked. Repeating it for the same ride is harmless."""
    current_ride: object
    if NAIVE:  # The mistake: check, then act. Another dispatcher can take the driver between the two commands.
        current_ride = database.get(f"lock:{driver}")
        if current_ride is None:
            database.set(f"lock:{driver}", ride, ex=RIDE_S_MAX)
    else:  # The fix: one atomic command, which sets the key only if it is absent and returns its old value.
        current_ride = database.set(f"lock:{driver}", ride, ex=RIDE_S_MAX, nx=True, get=True)
    return current_ride in (None, ride)


def assign_driver(ride: str, longitude: float, latitude: float) -> bool:
    """Give a ride the nearest free driver, unless it has one. Return False if every driver nearby is busy."""
    if database.hexists("rides", ride):
        return True
    for driver in nearby_drivers(longitude, latitude):
        if lock_driver(driver, ride):
            database.hset("rides", ride, driver)
            print(f"{driver} takes {ride}")
            return True
    return False


def dispatch() -> None:
    """Serve requests. One that finds no driver stays in the queue, and returns after the visibility timeout."""
    queue = boto3.resource("sqs").get_queue_by_name(QueueName="requests")
    while True:
        for message in queue.receive_messages(WaitTimeSeconds=1):
            request = json.loads(message.body)
            if assign_driver(request["ride"], *request["pickup"]):
                message.delete()


def check() -> None:
    while database.hlen("rides") != RIDES:
        time.sleep(BACKOFF_S)
    rides_by_driver = defaultdict(list)
    for ride, driver in sorted(cast(dict[str, str], database.hgetall("rides")).items()):
        rides_by_driver[driver].append(ride)
    problems = []
    for driver, rides in rides_by_driver.items():
        if len(rides) > 1:
            problems.append(f"{driver} was sent to {' and to '.join(rides)}.")
    if problems:
        problems.append("  Likely cause: two dispatchers both saw the driver free before either had set the lock.")
        sys.exit("\n".join(["Invariant broken: no driver has two rides.", *problems]))
    print(f"Invariant holds: {RIDES} rides have {len(rides_by_driver)} different drivers.")


if __name__ == "__main__":
    {"setup": setup, "dispatch": dispatch, "request": request_rides, "check": check}[sys.argv[1]]()
