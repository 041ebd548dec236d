"""flask-limiter: each strategy continues counting where it was, and can be reset."""

import os

from flask import Flask
from flask_limiter import Limiter
from flask_limiter.util import get_remote_address


def create_app(strategy):
    app = Flask(strategy)
    limiter = Limiter(
        get_remote_address, app=app, storage_uri=os.environ["REDIS_URL"], strategy=strategy, key_prefix=strategy
    )

    @app.route("/")
    @limiter.limit("3 per day")
    def index():
        return "hello"

    return app.test_client(), limiter


def statuses(client, count):
    return [client.get("/").status_code for _ in range(count)]


apps = [create_app(strategy) for strategy in ("fixed-window", "moving-window", "sliding-window-counter")]
for client, _ in apps:
    assert statuses(client, 2) == [200, 200]
print("ready", flush=True)
input()
for client, _ in apps:
    assert statuses(client, 2) == [200, 429]
for client, limiter in apps:
    limiter.reset()
    assert statuses(client, 4) == [200, 200, 200, 429]
print("done")
