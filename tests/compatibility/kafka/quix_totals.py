"""A Quix Streams application that adds up each customer's orders, exactly once. It runs until it is stopped."""

import os

from quixstreams import Application


def add_up(order, state):
    state.set("total", state.get("total", 0) + order["amount"])
    return {"total": state.get("total")}


app = Application(
    broker_address=os.environ["KAFKA_BOOTSTRAP_SERVERS"],
    consumer_group="totals",
    auto_offset_reset="earliest",
    processing_guarantee="exactly-once",
)
app.dataframe(app.topic("orders")).apply(add_up, stateful=True).to_topic(app.topic("totals"))
app.run()
