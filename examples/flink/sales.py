"""A Flink job that sums the sales of each shop by minute, from the topic `sales` to the topic `totals`, as CSV."""

import os
import sys
from pathlib import Path

from pyflink.table import EnvironmentSettings, Schema, TableDescriptor, TableEnvironment

CONNECTOR_JARS = Path(sys.prefix, "jars")
QUERY = """
    SELECT window_start, shop, SUM(amount)
    FROM TUMBLE(TABLE sales, DESCRIPTOR(sold_at), INTERVAL '1' MINUTE)
    GROUP BY window_start, window_end, shop
"""


def describe_topic(name: str) -> TableDescriptor.Builder:
    topic = TableDescriptor.for_connector("kafka").option("topic", name).format("csv")
    return topic.option("properties.bootstrap.servers", os.environ["KAFKA_BOOTSTRAP_SERVERS"])


def submit() -> None:
    tables = TableEnvironment.create(EnvironmentSettings.in_streaming_mode())
    tables.get_config().set("pipeline.jars", ";".join(jar.as_uri() for jar in CONNECTOR_JARS.iterdir()))
    tables.get_config().set("execution.checkpointing.interval", "1s")
    columns = Schema.new_builder().column("sold_at", "TIMESTAMP(3)").column("shop", "STRING").column("amount", "BIGINT")
    schema = columns.watermark("sold_at", "sold_at - INTERVAL '5' SECOND").build()
    sales = describe_topic("sales").schema(schema).option("scan.startup.mode", "earliest-offset")
    tables.create_temporary_table("sales", sales.option("properties.group.id", "flink").build())
    totals = (
        describe_topic("totals")
        # The sink commits a transaction only once a checkpoint covers it, so each total is committed exactly once.
        .option("sink.delivery-guarantee", "exactly-once")
        .option("sink.transactional-id-prefix", "totals")
        # Flink's default of one hour exceeds a broker's limit of 15 minutes.
        .option("properties.transaction.timeout.ms", "900000")
    )
    tables.sql_query(QUERY).execute_insert(totals.build())


if __name__ == "__main__":
    submit()
