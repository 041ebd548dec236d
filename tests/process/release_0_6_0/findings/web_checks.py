"""An application with two races between requests, and its tests. Finding ids depend on this text."""

import os

import flask
import redis

app = flask.Flask("shop")
store = redis.Redis.from_url(os.environ["REDIS_URL"])


@app.post("/redeem/<code>")
def redeem(code):
    if store.get(code):
        return "", 409
    store.set(code, 1)
    store.incrby("balance", 10)
    return "", 201


@app.post("/fee")
def charge_fee():
    store.set("ann", int(store.get("ann")) - 1)
    return ""


@app.post("/bonus")
def pay_bonus():
    store.incrby("ann", 10)
    return ""


def test_redeem():
    assert app.test_client().post("/redeem/spring").status_code == 201


def test_fee_and_bonus():
    store.set("ann", 100)
    app.test_client().post("/fee")
    app.test_client().post("/bonus")
