"""Sum the sales of each shop by minute with Spark Structured Streaming, from the topic `sales` into a Redis hash.

python sales.py CHECKPOINT_DIRECTORY [--naive]
"""

import os
import sys
from pathlib import Path

from pyspark.sql import DataFrame, SparkSession, functions
from redis import Redis

CONNECTOR_JARS = Path(sys.prefix, "jars")
NAIVE = "--naive" in sys.argv
TIMEOUT_S = 60


def sum_by_minute(sales: DataFrame) -> DataFrame:
    windows = sales.groupBy("shop", functions.window("time", "1 minute")).agg(functions.sum("amount").alias("total"))
    return windows.selectExpr("concat(date_format(window.start, 'yyyy-MM-dd HH:mm '), shop)", "total")


def add_to_totals(sales: DataFrame, batch_id: int) -> None:
    with Redis.from_url(os.environ["REDIS_URL"], socket_timeout=TIMEOUT_S) as database:
        for window, amount in sum_by_minute(sales).collect():
            database.hincrby("totals", window, amount)


def overwrite_totals(totals: DataFrame, batch_id: int) -> None:
    with Redis.from_url(os.environ["REDIS_URL"], socket_timeout=TIMEOUT_S) as database:
        for window, total in totals.collect():
            database.hset("totals", window, total)


def run(checkpoints: str) -> None:
    os.environ["PYSPARK_PYTHON"] = sys.executable
    os.environ["SPARK_LOCAL_IP"] = "127.0.0.1"
    settings = {"spark.sql.shuffle.partitions": 1, "spark.sql.session.timeZone": "UTC", "spark.ui.enabled": False}
    settings["spark.jars"] = ",".join(map(str, CONNECTOR_JARS.iterdir()))
    spark = SparkSession.builder.master("local[1]").config(map=settings).getOrCreate()
    records = (
        spark.readStream.format("kafka")
        .option("kafka.bootstrap.servers", os.environ["KAFKA_BOOTSTRAP_SERVERS"])
        .option("subscribe", "sales")
        .option("startingOffsets", "earliest")
        .load()
    )
    sales = records.selectExpr("string(key) shop", "bigint(string(value)) amount", "timestamp time")
    if NAIVE:  # The mistake: Spark repeats an unfinished batch after a crash, and its sums are added again.
        writer = sales.writeStream.foreachBatch(add_to_totals)
    else:  # The fix: the totals are in Spark's checkpoint, and writing one a second time changes nothing.
        totals = sum_by_minute(sales.withWatermark("time", "10 minutes"))
        writer = totals.writeStream.outputMode("update").foreachBatch(overwrite_totals)
    writer.option("checkpointLocation", checkpoints).trigger(processingTime="1 second").start().awaitTermination()


if __name__ == "__main__":
    match [word for word in sys.argv[1:] if word != "--naive"]:
        case [directory]:
            run(directory)
        case _:
            sys.exit(__doc__)
