"""Appends to a Delta table and reads its versions, with no storage options. See across_kill.py."""

import boto3
from arro3.core import Array, DataType, Table
from deltalake import DeltaTable, QueryBuilder, write_deltalake

URL = "s3://lake/daily orders"


def append(*numbers):
    write_deltalake(URL, Table.from_pydict({"number": Array(list(numbers), DataType.int64())}), mode="append")


def numbers(**options):
    query = QueryBuilder().register("orders", DeltaTable(URL, **options)).execute("SELECT number FROM orders")
    return sorted(query.read_all()["number"].to_pylist())


boto3.client("s3").create_bucket(Bucket="lake")
append(1, 2)
assert numbers() == [1, 2]
print("ready", flush=True)
input()
append(3)
DeltaTable(URL).delete("number = 1")
DeltaTable(URL).optimize.compact()
assert (numbers(), numbers(version=0)) == ([2, 3], [1, 2])
print("done")
