"""The store of a toy extension: a number under a name."""

from google.protobuf.empty_pb2 import Empty
from google.protobuf.wrappers_pb2 import Int64Value

from tenfold.node.engines.database.base import BaseStore


class Store(BaseStore[Int64Value, Empty]):
    service_name = "counter"
    schema = "CREATE TABLE counter(name BLOB PRIMARY KEY, value INTEGER) WITHOUT ROWID"

    def do(self, op, call):
        value = self.answer(Empty(), call).value + op.value
        self._sql("INSERT OR REPLACE INTO counter VALUES(?,?)", (call.key, value))
        return Int64Value(value=value)

    def answer(self, query, call):
        return Int64Value(value=self._sql("SELECT value FROM counter WHERE name=?", (call.key,)).get or 0)
