"""For each rule that excuses a failed test: honest code, and the nearest code with a bug."""

import contextlib
import os
import threading
from functools import partial
from http import HTTPStatus

import psycopg
import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

retrying = redis.Redis.from_url(os.environ["REDIS_URL"], retry=Retry(NoBackoff(), 1))
plain = redis.Redis.from_url(os.environ["REDIS_URL"], retry=Retry(NoBackoff(), 0))


class Taken(Exception):
    pass


def pay():
    plain.incrby("paid", 5)


def pay_or(success, failure):
    try:
        pay()
    except redis.RedisError as error:
        return failure(error)
    return success


def pay_quietly():
    pay_or(None, lambda _: None)


def read_thrice_at_once(*ignored):
    """One line sends three requests, and reads the first reply last."""
    connections = [plain.connection_pool.make_connection() for _ in range(3)]
    steps = [partial(connection.send_command, "LLEN", "jobs") for connection in connections]
    results = []
    for step in [*steps, *(connection.read_response for connection in reversed(connections))]:
        with contextlib.suppress(*ignored):
            results.append(step())
    return results


def take_and_pay():
    plain.get("job")
    pay()


def take_quietly_and_pay():
    try:
        plain.get("job")
    except redis.RedisError:
        return
    pay()


def post():
    return pay_or(HTTPStatus.OK, lambda _: HTTPStatus.SERVICE_UNAVAILABLE)


def claim():
    if not retrying.set("name", 1, nx=True):
        raise Taken


def claim_once():
    try:
        is_claimed = plain.set("name", 1, nx=True)
    except redis.RedisError:
        is_claimed = False
    if not is_claimed:
        raise Taken


def claim_in_handler():
    try:
        plain.set("name", 1, nx=True)
    except redis.RedisError as error:
        if not plain.set("name", 1, nx=True):
            raise Taken from error


def withdraw():
    for _ in range(2):
        with contextlib.suppress(redis.RedisError):
            left = plain.decrby("balance", 80)
            break
    if left < 0:
        raise ValueError("insufficient funds")


def take_job():
    if retrying.lpop("jobs") is None:
        raise LookupError("no job")


def wait_for_job():
    if retrying.blpop("jobs", 0.01) is None:
        raise LookupError("no job")


def register():
    try:
        for _ in range(2):
            with contextlib.suppress(psycopg.OperationalError), psycopg.connect() as database:
                database.execute("INSERT INTO orders VALUES (1)")
                return database.commit()
    except psycopg.IntegrityError as error:
        raise Taken from error


def claim_carelessly():
    return {True: "claimed"}[retrying.set("name", 1, nx=True)]


def pay_and_crash():
    return pay_or("paid", lambda _: None).upper()


def forget():
    return retrying.delete("key")


def welcome(outbox):
    if retrying.sadd("welcomed", "ada"):
        outbox.append("ada")
    return len(outbox)


def count():
    if retrying.incr("count") != 1:
        raise Taken
    retrying.set("counted", 1)


def insert_quietly(database):
    with contextlib.suppress(psycopg.Error):
        database.execute("INSERT INTO orders VALUES (1)")


def insert_again(database, table, *recovery):
    with contextlib.suppress(psycopg.Error):
        return database.execute(f"INSERT INTO {table} VALUES (1)")
    for statement in recovery:
        database.execute(statement)
    with contextlib.suppress(psycopg.Error):
        return database.execute(f"INSERT INTO {table} VALUES (1)")
    raise Taken


def insert_twice_if_lost():
    for _ in range(2):
        with contextlib.suppress(psycopg.Error), psycopg.connect(autocommit=True) as database:
            return database.execute("INSERT INTO orders VALUES (1)")


def order():
    plain.set("order", 1)
    plain.rpush("messages", "ordered")


def order_or_undo():
    try:
        plain.set("order", 1)
        plain.set("message", 1)
    except redis.RedisError:
        plain.delete("order", "message")
        raise


def sign_up(database):
    database.execute("INSERT INTO orders VALUES (1)")
    database.execute("UPDATE orders SET item = item + 1")


def sign_up_in_two_transactions(database):
    with database.transaction():
        database.execute("INSERT INTO orders VALUES (1)")
    with database.transaction():
        database.execute("UPDATE orders SET item = item + 1")


def sign_up_atomically(database):
    with database.transaction():
        sign_up(database)


def while_polling(work):
    done, has_polled = threading.Event(), threading.Event()

    def poll():
        while not done.wait(0.02):
            plain.exists("job")
            has_polled.set()

    thread = threading.Thread(target=poll)
    thread.start()
    has_polled.wait()
    work()
    done.set()
    thread.join()


def enqueue():
    plain.set("job", 1)


def add(on_done):
    plain.set("total", int(plain.get("total") or 0) + 1)
    on_done()


def add_in_turn():
    """Adds 1 twice. The second addition waits for the first, but not for ever."""
    first_is_done = threading.Event()

    def add_second():
        first_is_done.wait(0.8)
        plain.set("total", int(plain.get("total") or 0) + 1)

    total = int(plain.get("total") or 0)
    thread = threading.Thread(target=add_second)
    thread.start()
    plain.set("total", total + 1)
    first_is_done.set()
    thread.join()
