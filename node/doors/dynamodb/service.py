"""DynamoDB's protocol: JSON over HTTP, for unchanged clients. The door holds a `Client` and no state that matters. This module reads and
writes items; pages.py, tables.py and streams.py have the other operations.

An index is a table of its own (node/layers/items), which follows.
"""

from __future__ import annotations

import asyncio
import json
import zlib
from collections.abc import Mapping, Sequence
from typing import Any

from tenfold.client import items
from tenfold.client.client import Client
from tenfold.client.items.schema import Schema, one_of
from tenfold.cluster.errors import Code, TenfoldError
from tenfold.cluster.items import normal, size
from tenfold.node.doors.aws.operations import Fault, Json
from tenfold.node.doors.doors import Doors
from tenfold.node.doors.dynamodb.asked import TAKEN, Given, check, consumed, invalid, of_error, token
from tenfold.node.doors.dynamodb.pages import PageOperations
from tenfold.node.doors.http import Request
from tenfold.node.layers.items.expressions import holds, parsed, projected
from tenfold.node.layers.items.known import place
from tenfold.proto.gen.items_pb2 import ItemAnswer, ItemOp, ItemResult
from tenfold.proto.gen.txn_pb2 import TxnOp

TARGETS = "DynamoDB_20120810", "DynamoDBStreams_20120810"
GETS_MAX, WRITES_MAX, ACTIONS_MAX = 100, 25, 100
TRANSACTION_BYTES_MAX = 4 << 20
TOKEN_MAX = 36
MISMATCH = "The request uses the same client token as a previous, but non-identical request."
KINDS = {"Put": items.PUT, "Update": items.UPDATE, "Delete": items.DELETE, "ConditionCheck": items.CHECK}
REASONS = {
    Code.CONDITION_FAILED: "ConditionalCheckFailed",
    Code.TRANSACTION_CONFLICT: "TransactionConflict",
    Code.INVALID_ARGUMENT: "ValidationError",
}


def open_service(doors: Doors, client: Client) -> Dynamo:
    return Dynamo(client)


class Dynamo(PageOperations):
    space, internal = "com.amazonaws.dynamodb.v20120810", "InternalServerError"
    unsupported = "UnknownOperationException"

    def asked(self, operation: str, asked: Json, request: Request) -> Json:
        return super().asked(operation, check(operation, asked) if operation in TAKEN else asked, request)

    async def do_ExecuteStatement(self, asked: Json) -> Json:
        raise invalid("PartiQL is not supported; use GetItem, Query, PutItem, UpdateItem or TransactWriteItems")

    do_BatchExecuteStatement = do_ExecuteTransaction = do_ExecuteStatement

    def fault(self, error: Exception) -> Fault | None:
        match error:
            case TenfoldError():
                return of_error(error)
            case KeyError():
                return invalid(f"{error.args[0]} is missing")
            case ValueError() | TypeError() | AttributeError() | RecursionError():
                return Fault("SerializationException", f"{type(error).__name__}: {error}")
        return None

    def seal(self, body: bytes) -> dict[str, str]:
        return {"x-amz-crc32": str(zlib.crc32(body))}

    # -- writes --------------------------------------------------------------------------------------------------------

    def _op(self, kind: Any, table: Schema, asked: Json, returned: str = "NONE") -> TxnOp:
        given = Given(asked)
        condition, _ = given.read("ConditionExpression"), given.read("UpdateExpression")
        given.check()
        if kind == items.CHECK and condition is None:
            raise invalid("ConditionExpression is missing")
        if kind == items.PUT:
            document = {name: normal(each) for name, each in asked["Item"].items()}
            for index in table.indexes.values():
                place(index, document, lenient=False)  # of several nothing is done if one is wrong
        else:
            document = table.key(asked["Key"])
        return items.op(
            kind, table.inner, *table.place(document), document, update=asked.get("UpdateExpression") or "",
            when=asked.get("ConditionExpression") or "", given=given.all, indexes=table.indexes.values(),
            old=returned.endswith("_OLD"), new=returned.endswith("_NEW"),
            told=one_of(asked, "ReturnValuesOnConditionCheckFailure", "NONE", "ALL_OLD") == "ALL_OLD",
        )  # fmt: skip

    async def _write(self, kind: Any, asked: Json, *returned: str) -> Json:
        """A client that tries again names the same invocation, and so nothing is done twice."""
        wanted = one_of(asked, "ReturnValues", "NONE", *returned)
        table = await self._table(asked["TableName"])
        made = self._op(kind, table, asked, wanted)
        (result,) = await self._items.run(made, token=token(asked))
        self._follow((table, made))
        return _returned(wanted, result, asked)

    async def do_PutItem(self, asked: Json) -> Json:
        return await self._write(items.PUT, asked, "ALL_OLD")

    async def do_UpdateItem(self, asked: Json) -> Json:
        return await self._write(items.UPDATE, asked, "ALL_OLD", "UPDATED_OLD", "ALL_NEW", "UPDATED_NEW")

    async def do_DeleteItem(self, asked: Json) -> Json:
        return await self._write(items.DELETE, asked, "ALL_OLD")

    async def do_BatchWriteItem(self, asked: Json) -> Json:
        """What fails for the time being is told as unprocessed, unless all does."""
        requests = [(name, each) for name, some in asked["RequestItems"].items() for each in some]
        _bounded("RequestItems", requests, WRITES_MAX)
        made = []
        for name, request in requests:
            ((what, each),) = request.items()
            kind, table = {"PutRequest": items.PUT, "DeleteRequest": items.DELETE}[what], await self._table(name)
            made.append((table, self._op(kind, table, check(what, each))))
        _distinct([op for _, op in made], "Provided list of item keys contains duplicates")
        works = [self._items.run(op, token=token(asked, op)) for _, op in made]
        results = await asyncio.gather(*works, return_exceptions=True)
        failed = [each for each in results if isinstance(each, BaseException)]
        if bad := [each for each in failed if not isinstance(each, TenfoldError) or len(failed) == len(made)]:
            raise bad[0]
        left: dict[str, list[Json]] = {}
        for (name, request), done, result in zip(requests, made, results, strict=True):
            if isinstance(result, BaseException):
                left.setdefault(name, []).append(request)
            else:
                self._follow(done)
        return {"UnprocessedItems": left}

    async def do_TransactWriteItems(self, asked: Json) -> Json:
        actions, made = asked["TransactItems"], list[tuple[Schema, TxnOp]]()
        _bounded("TransactItems", actions, ACTIONS_MAX)
        for action in actions:
            ((what, each),) = action.items()
            table = await self._table(each["TableName"])
            try:
                made.append((table, self._op(KINDS[what], table, check(what, each))))
            except TenfoldError as error:
                raise _cancelled(actions, {len(made): error}) from None
        ops = [op for _, op in made]
        documents = _distinct(ops, "Transaction request cannot include multiple operations on one item")
        large = sum(map(len, documents)) > TRANSACTION_BYTES_MAX  # as JSON, which is longer
        if large and sum(size({"M": json.loads(each or "{}")}) for each in documents) > TRANSACTION_BYTES_MAX:
            raise invalid(f"Transaction payload size cannot exceed {TRANSACTION_BYTES_MAX} bytes")
        try:
            await self._once(asked.get("ClientRequestToken") or "", ops)
        except TenfoldError as error:
            if error.code not in REASONS:
                raise
            refused = {int(str(error.details.get("failed", 0))): error}
            if error.code is Code.CONDITION_FAILED:  # the first is known, and all are to be told
                every = enumerate(await asyncio.gather(*map(self._reason, ops)))
                refused = {at: why for at, why in every if why} | refused
            raise _cancelled(actions, refused) from None
        self._follow(*made)
        return {}

    async def _once(self, name: str, ops: Sequence[TxnOp]) -> None:
        if len(name) > TOKEN_MAX:
            raise invalid(f"ClientRequestToken: must have length less than or equal to {TOKEN_MAX}")
        said, named = token({"Invocation": name}, *ops), token({"Invocation": name})
        mismatch = bool(name and set(await self._txn.said(named)) - {b"", said})  # wherever that was done
        try:
            if not mismatch:
                await self._txn.run(*ops, token=named, said=said, unhurried=True)
        except TenfoldError as error:
            if not (mismatch := error.message.startswith("token: ")):
                raise
        if mismatch:
            raise Fault("IdempotentParameterMismatchException", MISMATCH)

    async def _reason(self, op: TxnOp) -> TenfoldError | None:
        """Why it is refused, if its condition is false now."""
        asked = ItemOp.FromString(op.body)
        if not asked.condition:
            return None
        found = (await self._items.ask(items.get(asked.table, op.key, asked.sort))).items
        item = json.loads(found[0].document) if found else {}
        if holds(parsed("condition", asked.condition)[0], item, json.loads(asked.given or b"{}")):
            return None
        told = {"results": [found[0].document]} if found and asked.told else {}
        return TenfoldError(Code.CONDITION_FAILED, "The conditional request failed", **told)

    def _follow(self, *done: tuple[Schema, TxnOp]) -> None:
        self._txn.follow(*{self._txn.shard_of(op.key) for table, op in done if table.indexes})

    # -- reads ---------------------------------------------------------------------------------------------------------

    async def do_GetItem(self, asked: Json) -> Json:
        table, paths = await self._table(asked["TableName"]), _paths(asked)
        found = await self._items.ask(items.get(*_key(table, asked["Key"])))
        return _got(_document(found), *paths) | consumed(asked, found.bytes)

    async def do_BatchGetItem(self, asked: Json) -> Json:
        works = []
        for name, each in asked["RequestItems"].items():
            table, paths = await self._table(name), _paths(check("Keys", each))
            works += [(name, items.get(*_key(table, key)), paths) for key in each["Keys"]]
        _bounded("RequestItems", works, GETS_MAX)
        if len({(get.key, get.body) for _, get, _ in works}) < len(works):
            raise invalid("Provided list of item keys contains duplicates")
        answers = await asyncio.gather(*(self._items.ask(get) for _, get, _ in works))
        found: dict[str, list[Json]] = {name: [] for name in asked["RequestItems"]}
        for (name, _, paths), answer in zip(works, answers, strict=True):
            found[name] += _got(_document(answer), *paths).values()
        return {"Responses": found, "UnprocessedKeys": {}}

    async def do_TransactGetItems(self, asked: Json) -> Json:
        gets = [check("Get", each["Get"]) for each in asked["TransactItems"]]
        _bounded("TransactItems", gets, ACTIONS_MAX)
        paths = [_paths(each) for each in gets]
        places = [_key(await self._table(each["TableName"]), each["Key"]) for each in gets]
        found = map(_document, await self._items.read(*(items.get(*each) for each in places)))
        return {"Responses": [_got(document, *each) for document, each in zip(found, paths, strict=True)]}


def _bounded(name: str, given: Sequence[Any], most: int) -> None:
    if not 1 <= len(given) <= most:
        raise invalid(f"{name}: {len(given)} items, must have length less than or equal to {most} and above 0")


def _cancelled(actions: Sequence[Any], refused: Mapping[int, TenfoldError]) -> Fault:
    reasons: list[Json] = [{"Code": "None"} for _ in actions]
    for at, error in refused.items():
        fault = of_error(error)
        reasons[at] = {"Code": REASONS[error.code], "Message": str(fault), **fault.more}
    codes = ", ".join(each["Code"] for each in reasons)
    told = f"Transaction cancelled, please refer cancellation reasons for specific reasons [{codes}]"
    return Fault("TransactionCanceledException", told, CancellationReasons=reasons)


def _distinct(ops: Sequence[TxnOp], message: str) -> list[bytes]:
    """Their documents."""
    bodies = [ItemOp.FromString(op.body) for op in ops]
    if len({(op.key, body.table, body.sort) for op, body in zip(ops, bodies, strict=True)}) < len(ops):
        raise invalid(message)
    return [body.document for body in bodies]


def _key(table: Schema, key: Json) -> tuple[str, bytes, bytes]:
    return table.inner, *table.place(table.key(key))


def _paths(asked: Json) -> tuple[Any, Json]:
    """Of a projection, and what its names stand for."""
    given = Given({name: each for name, each in asked.items() if name != "ExpressionAttributeValues"})
    paths = given.read("ProjectionExpression")
    given.check()
    return paths, given.all


def _document(found: ItemAnswer) -> bytes:
    return found.items[0].document if found.items else b""


def _got(document: bytes, paths: Any, given: Json) -> Json:
    if not document:
        return {}
    item = json.loads(document)
    return {"Item": item if paths is None else projected(paths, item, given)}


def _returned(wanted: str, result: ItemResult, asked: Json) -> Json:
    item = json.loads(result.old or result.new or "{}")
    if wanted.startswith("UPDATED"):
        clauses = parsed("update", asked["UpdateExpression"])[0] if asked.get("UpdateExpression") else ()
        item = projected([path for _, path, _ in clauses], item, Given(asked).all)
    return {"Attributes": item} if item else {}
