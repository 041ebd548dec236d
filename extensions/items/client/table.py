"""`Table`: reads and writes of the items of one table, with Python values.

An *item* is a dict of Python values, and a *document* is the same item in DynamoDB's JSON. A *row* is what a shard
returns for an item: its serialised document, its version and its *encoded* keys, which are bytes that sort like the
values of the keys. A partition, which is all items with the same partition key, is stored in one shard.
"""

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from itertools import batched, chain
from typing import Any, Protocol

from tenfold.client.core.arguments import as_int
from tenfold.client.core.iteration import PagedIteration
from tenfold.client.core.merge import merge_sorted
from tenfold.client.core.metadata_cache import MetadataCache
from tenfold.client.core.request import raise_if_error
from tenfold.client.core.sync_wrapper import Loop, SyncWrapper, blocking, blocking_iterator
from tenfold.client.txn import Transactions
from tenfold.client.txn.requests import SHARD_OF_KEY
from tenfold.cluster.errors import TenfoldError, invalid
from tenfold.extensions.items.attribute_values import Document, encode_value
from tenfold.extensions.items.client import operations
from tenfold.extensions.items.client.documents import (
    Item,
    build_placeholders,
    decode_item,
    key_of,
    to_typed_json,
    with_reserved_word_hint,
)
from tenfold.extensions.items.client.operations import CHECK, DELETE, PUT, UPDATE, encode_json, serialize_document
from tenfold.extensions.items.client.puts import PUTS
from tenfold.extensions.items.client.schema import KeyCondition, Schema
from tenfold.proto.gen.items_pb2 import Item as ItemRow
from tenfold.proto.gen.items_pb2 import ItemAnswer, ItemOp, ItemResult
from tenfold.proto.gen.txn_pb2 import TxnOp

BATCH_CONCURRENCY = 256
"""How many writes of a batch are in flight at once."""
PAGE_ITEMS_MAX = 1000
"""The most rows that an unfiltered query or scan asks a shard for in one request."""
DECODED_ITEMS_MAX = 100
"""How many items a query or scan decodes at once. Its caller may stop early."""
PUT_OVERHEAD_BYTES = 40
"""An upper bound on what a put adds to a request besides its keys and its document."""
NO_LIMIT = 1 << 62
"""More items than any table can hold."""

AddToTransaction = Callable[[str, TxnOp, bool], None]
"""Adds an operation to a transaction, which sends it with the commit.

The arguments are what error messages call the table, the operation, and whether the operation may update indexes.
"""


class ItemsClient(Protocol):
    """What a table needs from `Items`, which documents these members."""

    transactions: Transactions
    schema_cache: MetadataCache[Schema]

    @property
    def shards(self) -> range: ...

    async def schema(self, name: str) -> Schema: ...

    async def schema_with_index(self, name: str, index: str) -> Schema: ...

    async def run_one(self, op: TxnOp, *, follow: bool = False, deadline_s: float | None = None) -> ItemResult: ...

    async def ask(self, query: TxnOp, *, shard: int = SHARD_OF_KEY, deadline_s: float | None = None) -> ItemAnswer: ...


@dataclass(frozen=True, slots=True)
class RowRange:
    """The rows that a query or a scan has yet to read. All keys are encoded."""

    table: str
    """The name of the table or index in the shards."""
    filter: str
    """A condition expression that the rows must satisfy, or empty for all rows."""
    placeholders: bytes
    """The JSON that defines the placeholders of `filter`."""
    partition: bytes = b""
    low: bytes = b""
    """The first sort key."""
    high: bytes | None = None
    """The exclusive end of the sort keys, or None if there is no upper bound."""
    reverse: bool = False
    all_partitions: bool = False
    """Whether this is a scan. It reads all of a shard's rows that come after `partition` and `low`."""

    def build_query(self, page_size: int) -> TxnOp:
        """Return the query for the first `page_size` rows of the range. 0 selects the node's default page size."""
        return operations.query(
            self.table,
            self.partition,
            low=self.low,
            high=self.high,
            reverse=self.reverse,
            all=self.all_partitions,
            filter=self.filter,
            placeholders=self.placeholders,
            limit=page_size,
        )

    def after(self, last: ItemRow) -> RowRange:
        """Return the range that remains once the row `last` has been read."""
        if self.all_partitions:
            return replace(self, partition=last.partition, low=last.sort)
        if self.reverse:
            return replace(self, high=last.sort)
        return replace(self, low=last.sort + b"\0")  # The next possible sort key.


@dataclass(frozen=True, slots=True)
class ItemPage:
    """One page of a table. `cursor` resumes after its last item, and is None at the end of the table."""

    items: list[Item]
    cursor: str | None


class Table:
    """A table of items, returned by `client.items.table(name)`.

    An item is a dict. Its values can be str, numbers, bytes, bool, None, lists, dicts, and sets of str, numbers or
    bytes. Numbers are exact to 38 digits, and are returned as int if they are whole and as Decimal otherwise. Methods
    that take `*key` expect the partition key, followed by the sort key if the table has one.

    Conditions (`when`) and updates (`change`) are DynamoDB expressions. Write a value as `:name` and pass it as a
    keyword argument. Write `#name` for an attribute whose name is a reserved word.

        await accounts.update("ann", change="ADD balance :by", when="balance >= :least", by=-5, least=5)

    A write whose condition is false fails with the code CONDITION_FAILED. After UnknownOutcome, a write may or may not
    have been applied. In a transaction, writes are deferred until the commit, so they return no item. `deadline_s`
    overrides the client's deadline for one call, in seconds.
    """

    def __init__(self, items: ItemsClient, name: str, into: AddToTransaction | None = None) -> None:
        """Create a handle for the table `name`.

        `into` is set only for a table that belongs to a transaction. The table then passes each write to that function
        instead of sending it, and the transaction sends the writes when it commits.
        """
        self.name = name
        self._items = items
        self._add_to_transaction = into

    def _to_blocking(self, loop: Loop) -> SyncTable:
        """Return the blocking version, for `SyncTransaction`, which cannot import an extension."""
        return SyncTable(self, loop)

    async def put(self, item: Item, /, *, when: str = "", deadline_s: float | None = None, **values: Any) -> None:
        """Store an item, replacing any item with the same key.

        `when` is a condition on the existing item, and the keyword arguments `values` define its placeholders:
        `least=5` defines `:least`. The call fails with the code CONDITION_FAILED if the condition is false.
        """
        items = self._items
        schema = items.schema_cache.peek(self.name) or await items.schema(self.name)
        document = to_typed_json(item)
        if not (when or values or schema.indexes):
            # Hot path: an unconditional put without indexes skips the general builder and is batched with others.
            partition, sort = schema.encode_keys(document)
            body = encode_json(document)
            if self._add_to_transaction is not None:
                # PUT is the default kind, and `layer` names the store that runs the operation.
                op_body = ItemOp(table=schema.stored_name, sort=sort, document=body).SerializeToString()
                op = TxnOp(layer="items", key=partition, body=op_body)
                self._add_to_transaction(f"table {self.name!r}", op, False)  # No indexes.
                return
            transactions = items.transactions
            size = len(partition) + len(sort) + len(body) + PUT_OVERHEAD_BYTES
            deadline = transactions.deadline(deadline_s)
            put = (schema.stored_name, partition, sort, body)
            # There is no request if the put is too large to share a batch, or batching is paused. It then goes alone.
            if request := transactions.join_batch(PUTS, partition, put, size, deadline):
                was_stored = raise_if_error(await request.future)
                if was_stored:
                    return
                deadline_s = transactions.pause_batching(deadline)  # The batch was rejected, so send the put alone.
        await self._write(PUT, schema, document, deadline_s, when=when, values=values)

    async def update(
        self, /, *key: Any, change: str, when: str = "", deadline_s: float | None = None, **values: Any
    ) -> Item:
        """Apply the update expression `change` and return the updated item. A missing item is created.

        `key` is the partition key, followed by the sort key if the table has one. `when` is a condition on the existing
        item. The keyword arguments `values` define the placeholders of both expressions: `by=5` defines `:by`. In a
        transaction, the update is deferred and the result is an empty dict.
        """
        schema = await self._items.schema(self.name)
        result = await self._write(
            UPDATE, schema, key_of(schema, key), deadline_s, update=change, when=when, values=values
        )
        return decode_item(result.new)

    async def delete(self, /, *key: Any, when: str = "", deadline_s: float | None = None, **values: Any) -> Item | None:
        """Delete an item and return it, or None if it did not exist.

        `key` is the partition key, followed by the sort key if the table has one. `when` is a condition on the item,
        and the keyword arguments `values` define its placeholders. In a transaction, the deletion is deferred and the
        result is always None.
        """
        schema = await self._items.schema(self.name)
        result = await self._write(DELETE, schema, key_of(schema, key), deadline_s, when=when, values=values)
        return decode_item(result.old) or None

    async def _write(
        self,
        kind: ItemOp.Kind.ValueType,
        schema: Schema,
        document: Document,
        deadline_s: float | None,
        *,
        update: str = "",
        when: str,
        values: Mapping[str, object],
    ) -> ItemResult:
        """Run a write, or add it to the transaction. `document` is the item of a PUT, and otherwise its key.

        The result of an UPDATE has the new item, and that of a DELETE the old one.

        `update` and `when` are the update expression and the condition, and `values` defines their placeholders. In a
        transaction the result is empty.
        """
        placeholders = build_placeholders(values, update, when)
        has_indexes = bool(schema.indexes)
        partition, sort = schema.encode_keys(document)
        op = operations.op(
            kind,
            schema.stored_name,
            partition,
            sort,
            document=None if kind == DELETE else document,  # An UPDATE creates a missing item from its key.
            update=update,
            when=when,
            placeholders=placeholders,
            indexes=schema.indexes.values(),
            old=kind == DELETE,
            new=kind == UPDATE,
        )
        if self._add_to_transaction is not None:
            self._add_to_transaction(f"table {self.name!r}", op, has_indexes)
            return ItemResult()
        # `follow` starts the delivery of the write's index updates to other shards.
        return await self._items.run_one(op, follow=has_indexes, deadline_s=deadline_s)

    async def get(self, *key: Any, deadline_s: float | None = None) -> Item | None:
        """Return the item with this key, or None if it does not exist. The read is strongly consistent.

        In a transaction, the commit raises VersionMismatch if the item has changed since this read.
        """
        schema = await self._items.schema(self.name)
        partition, sort = schema.encode_keys(key_of(schema, key))
        rows = (await self._items.ask(operations.get(schema.stored_name, partition, sort), deadline_s=deadline_s)).items
        if self._add_to_transaction is not None:
            version = rows[0].version if rows else 0  # 0 requires that the item still does not exist.
            check = operations.op(CHECK, schema.stored_name, partition, sort, version=version)
            self._add_to_transaction(f"table {self.name!r}", check, False)  # No indexes.
        return decode_item(rows[0].document) if rows else None

    async def batch(
        self, put: Iterable[Item] = (), delete: Iterable[Any] = (), deadline_s: float | None = None
    ) -> None:
        """Put and delete any number of items, concurrently and not atomically.

        Every write is attempted, and then the first error is raised. In `delete`, pass a composite key as a tuple.
        `deadline_s` applies to each write.
        """
        puts = (self.put(item, deadline_s=deadline_s) for item in put)
        keys = (key if isinstance(key, tuple) else (key,) for key in delete)
        deletes = (self.delete(*key, deadline_s=deadline_s) for key in keys)
        writes = chain(puts, deletes)  # All workers draw from this one iterator.
        errors: list[TenfoldError] = []

        async def run_writes() -> None:
            """Run writes from the shared iterator until none is left, and collect their errors."""
            for write in writes:
                try:
                    await write
                except TenfoldError as error:
                    errors.append(error)

        await asyncio.gather(*(run_writes() for _ in range(BATCH_CONCURRENCY)))
        if errors:
            raise errors[0]

    def query(
        self,
        partition: Any,
        /,
        *,
        low: Any = None,
        high: Any = None,
        begins: str | bytes | None = None,
        index: str = "",
        reverse: bool = False,
        limit: int | None = None,
        when: str = "",
        **values: Any,
    ) -> AsyncIterator[Item]:
        """Yield the items of one partition in sort key order.

        Restrict the sort key either to the inclusive range from `low` to `high`, or to the prefix `begins`. `index`
        queries a secondary index instead of the table. `when` filters the items, and `limit` caps the number returned.

        For an index with multi-attribute keys, `partition` is a tuple, and bounds apply to the first sort attribute.

        `reverse` yields the items in descending order. The keyword arguments `values` define the placeholders of
        `when`.
        """

        async def read_items() -> AsyncGenerator[Sequence[Item]]:
            schema = await self._schema_for_range_read(index)
            conditions = _key_conditions(*schema.key_parts(index), partition, low, high, begins)
            partition_key, start, end = schema.range(conditions, index)
            rows = _row_range(schema, index, when, values)
            rows = replace(rows, partition=partition_key, low=start, high=end, reverse=reverse)
            count = _resolve_limit(limit)
            async for items in _decode_rows(self._read_rows(SHARD_OF_KEY, rows, count), count):
                yield items

        return PagedIteration(self._items.transactions.context, read_items())

    def scan(
        self, /, *, index: str = "", limit: int | None = None, when: str = "", **values: Any
    ) -> AsyncIterator[Item]:
        """Yield all items of the table or of `index`, in key order.

        `when` filters the items, and `limit` caps the number returned. The scan is not a snapshot: an item that changes
        meanwhile may appear in its old or its new state.

        The keyword arguments `values` define the placeholders of `when`: `least=5` defines `:least`.
        """

        async def read_items() -> AsyncGenerator[Sequence[Item]]:
            schema = await self._schema_for_range_read(index)
            rows = replace(_row_range(schema, index, when, values), all_partitions=True)
            count = _resolve_limit(limit)
            readers = [self._read_rows(shard, rows, count) for shard in self._items.shards]
            async for items in _decode_rows(merge_sorted(readers, lambda row: (row.partition, row.sort)), count):
                yield items

        return PagedIteration(self._items.transactions.context, read_items())

    async def page(self, limit: int = 100, *, cursor: str | None = None) -> ItemPage:
        """Return up to `limit` items. Pass the `cursor` of a page to get the next one.

        As in DynamoDB's Scan, the items of one partition are in order, but the partitions are not.
        """
        limit = as_int(limit, "limit", 1)
        schema = await self._schema_for_range_read(index="")
        all_rows = replace(_row_range(schema, index="", when="", values={}), all_partitions=True)
        shards = self._items.shards
        rows = all_rows
        if cursor is not None:
            last_row = _parse_cursor(cursor)
            shards = range(self._items.transactions.shard_of(last_row.partition), shards.stop)
            rows = all_rows.after(last_row)
        items: list[Item] = []
        next_cursor = None
        for shard in shards:
            # One row more than the limit shows whether another page follows.
            async for page in self._read_rows(shard, rows, limit + 1):
                for row in page:
                    if len(items) == limit:
                        return ItemPage(items, next_cursor)
                    items.append(decode_item(row.document))
                    next_cursor = f"{row.partition.hex()}.{row.sort.hex()}"  # See `_parse_cursor`.
            rows = all_rows  # The cursor applies only to its own shard. Later shards are read from their start.
        return ItemPage(items, None)

    async def _read_rows(self, shard: int, rows: RowRange, limit: int) -> AsyncIterator[Sequence[ItemRow]]:
        """Yield the rows of a range in one shard, page by page.

        `shard` may be SHARD_OF_KEY, for the shard of the range's partition. `limit` only sizes the pages, so the caller
        must stop iterating when it has enough rows.
        """
        # A node applies the page size before the filter, so a filtered read uses the node's default, which 0 selects.
        page_size = 0 if rows.filter else min(limit, PAGE_ITEMS_MAX)
        while True:
            try:
                page = await self._items.ask(rows.build_query(page_size), shard=shard)
            except TenfoldError as error:
                raise with_reserved_word_hint(error) from None
            yield page.items
            if not page.HasField("last"):  # It is set only if more rows may follow.
                return
            rows = rows.after(page.last)

    async def _schema_for_range_read(self, index: str) -> Schema:
        """Return the schema for a query or scan. Raises InvalidArgument in a transaction."""
        if self._add_to_transaction is not None:
            raise invalid(
                "transaction", "cannot query or scan; use `get`, or query beforehand and check the items with `when`"
            )
        return await self._items.schema_with_index(self.name, index)


async def _decode_rows(pages: AsyncIterator[Sequence[ItemRow]], limit: int) -> AsyncIterator[Sequence[Item]]:
    """Yield the items of the first `limit` rows, a few at a time, and read no page beyond them."""
    remaining = limit
    async for page in pages:
        for rows in batched(page[:remaining], DECODED_ITEMS_MAX, strict=False):
            yield [decode_item(row.document) for row in rows]
        remaining -= len(page)
        if remaining <= 0:
            return


def _key_conditions(
    partition_names: list[str],
    sort_names: list[str],
    partition: object,
    low: object,
    high: object,
    begins: str | bytes | None,
) -> dict[str, KeyCondition]:
    """Turn the arguments of `Table.query` into a condition for each key attribute. Raises InvalidArgument.

    `partition_names` and `sort_names` are the attributes of the two keys. `partition` is the value of the partition
    key. The first sort attribute must lie between `low` and `high`, inclusive, or start with `begins`. None means that
    there is no such restriction.
    """
    values: tuple[object, ...] = (partition,)
    if len(partition_names) > 1 and isinstance(partition, tuple):  # a multi-attribute key
        values = partition
    if len(values) != len(partition_names):
        raise invalid("partition", f"must be a tuple with the values of {', '.join(partition_names)}")
    conditions = {
        name: KeyCondition("=", [encode_value(value)]) for name, value in zip(partition_names, values, strict=True)
    }
    bounds = [encode_value(bound) for bound in (low, high) if bound is not None]
    if begins is None and not bounds:
        return conditions
    has_prefix_and_bounds = begins is not None and bool(bounds)
    if not sort_names or has_prefix_and_bounds:
        raise invalid(
            "begins" if has_prefix_and_bounds else "low",
            "needs a table or index with a sort key; pass either `begins` or `low` and `high`, not both",
        )
    if begins is not None:
        sort_condition = KeyCondition("begins_with", [encode_value(begins)])
    elif high is None:
        sort_condition = KeyCondition(">=", bounds)
    elif low is None:
        sort_condition = KeyCondition("<=", bounds)
    else:
        sort_condition = KeyCondition("between", bounds)
    conditions[sort_names[0]] = sort_condition
    return conditions


def _parse_cursor(cursor: str) -> ItemRow:
    """Return the keys of the row after which a page starts. Raises InvalidArgument for a malformed cursor.

    A cursor is the row's encoded partition key and sort key, in hexadecimal and joined by a dot.
    """
    try:
        partition, sort = map(bytes.fromhex, cursor.split("."))
    except ValueError:
        raise invalid("cursor", "was not returned by `page`") from None
    return ItemRow(partition=partition, sort=sort)


def _resolve_limit(limit: int | None) -> int:
    """Validate the `limit` argument and return it, or NO_LIMIT for None."""
    return as_int(limit, "limit", 1) if limit is not None else NO_LIMIT


def _row_range(schema: Schema, index: str, when: str, values: Mapping[str, object]) -> RowRange:
    """Return a range of the table or of `index`, with a filter but no bounds.

    `when` is the filter, and `values` defines its placeholders. Raises InvalidArgument if the index does not exist or
    is still being built.
    """
    schema.names(index)  # Raises if there is no such index.
    if index in schema.backfilling_indexes:
        raise invalid("index", f"{index!r} is still being built; retry when it is active")
    table = schema.indexes[index].table if index else schema.stored_name
    return RowRange(table, filter=when, placeholders=serialize_document(build_placeholders(values, when)))


class SyncTable(SyncWrapper[Table]):
    """The blocking version of `Table`."""

    put = blocking(Table.put)
    get = blocking(Table.get)
    update = blocking(Table.update)
    delete = blocking(Table.delete)
    batch = blocking(Table.batch)
    page = blocking(Table.page)
    query = blocking(Table.query, blocking_iterator)
    scan = blocking(Table.scan, blocking_iterator)
