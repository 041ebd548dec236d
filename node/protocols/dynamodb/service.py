"""The entry point of the DynamoDB protocol.

The service holds a client and no state of its own, so any node can serve any request. A secondary index is a table of
its own in the items engine (node/engines/items), which is updated after the write to the base table has committed.
"""

from __future__ import annotations

import zlib

from tenfold.client.client import Client
from tenfold.cluster.access.credential import Credential
from tenfold.cluster.errors import TenfoldError
from tenfold.cluster.faults.kinds import Kind
from tenfold.cluster.formats.dynamodb_values import ITEM_BYTES_MAX
from tenfold.node.faults.table import Request as HookRequest
from tenfold.node.protocols.aws.errors import AwsError
from tenfold.node.protocols.aws.operations import VALUES_MAX, Json
from tenfold.node.protocols.aws.shapes import Problem, ShapeError
from tenfold.node.protocols.dynamodb import access, faults
from tenfold.node.protocols.dynamodb.errors import DynamoDbError, to_dynamodb_error, validation_error
from tenfold.node.protocols.dynamodb.pages import PageOperations
from tenfold.node.protocols.dynamodb.reads import ReadOperations
from tenfold.node.protocols.dynamodb.shapes import SHAPES, VALUES_BYTES_MAX
from tenfold.node.protocols.dynamodb.streams import StreamOperations
from tenfold.node.protocols.dynamodb.writes import WriteOperations
from tenfold.node.protocols.endpoints.registry import Endpoints
from tenfold.node.protocols.http.json_size import has_more_values

TARGETS = "DynamoDB_20120810", "DynamoDBStreams_20120810"
"""The prefixes of the `X-Amz-Target` header in requests for this service."""
PARTIQL_OPERATIONS = "ExecuteStatement", "BatchExecuteStatement", "ExecuteTransaction"
MULTI_ITEM_WRITES = "BatchWriteItem", "TransactWriteItems"
"""The operations that may fill a whole request with items."""
VALUES_PER_BYTE_MAX = 2
"""The densest item is a list of empty strings: `{"S": ""},` is two JSON values and counts as one byte."""


def open_service(endpoints: Endpoints, client: Client) -> DynamoDbService:
    """Return the handler of DynamoDB requests. The shared AWS endpoint calls this."""
    return DynamoDbService(client, endpoints.hook("dynamodb"))


class DynamoDbService(WriteOperations, ReadOperations, PageOperations, StreamOperations):
    """All operations of DynamoDB and DynamoDB Streams, with the encoding of their errors."""

    namespace = "com.amazonaws.dynamodb.v20120810"
    internal_error_code = "InternalServerError"
    unsupported_operation_code = "UnknownOperationException"
    shapes = SHAPES

    def check_size(self, operation: str, body: bytes) -> None:
        """Refuse a request that has more JSON values than fit into the largest item and its expression values."""
        if operation in MULTI_ITEM_WRITES:
            return
        bytes_max = ITEM_BYTES_MAX if operation == "PutItem" else 0
        if b"ExpressionAttributeValues" in body:
            bytes_max += VALUES_BYTES_MAX
        if not bytes_max:
            super().check_size(operation, body)
        elif has_more_values(body, VALUES_PER_BYTE_MAX * bytes_max + VALUES_MAX):
            subject = "Item" if bytes_max == ITEM_BYTES_MAX else "Request"
            raise validation_error(f"{subject} size has exceeded the maximum allowed size of {bytes_max} bytes")

    def unsupported_operation(self, operation: str) -> AwsError:
        """Return the error for an operation that has no shape. For PartiQL it names the alternatives."""
        if operation in PARTIQL_OPERATIONS:
            alternatives = "GetItem, Query, PutItem, UpdateItem or TransactWriteItems"
            return validation_error(f"{operation}: PartiQL is not supported; use {alternatives}")
        return super().unsupported_operation(operation)

    def authorize(self, credential: Credential, operation: str, parameters: Json) -> None:
        self.hook.authorize(credential, operation, access.tables_of(parameters))

    def describe(self, operation: str, parameters: Json) -> HookRequest:
        return self.hook.describe(operation, faults.tables_of(parameters), faults.describe_item(parameters))

    def injected_error(self, kind: Kind, operation: str) -> AwsError:
        return faults.injected_error(kind, operation)

    def translate_error(self, error: Exception) -> DynamoDbError | None:
        """Return the DynamoDB error for a failed engine operation or parameter check, and otherwise None."""
        match error:
            case TenfoldError():
                return to_dynamodb_error(error)
            case ShapeError(problem=Problem.WRONG_TYPE):
                return DynamoDbError("SerializationException", str(error))
            case ShapeError():
                return validation_error(str(error))
        return None

    def response_headers(self, body: bytes) -> dict[str, str]:
        """Return the checksum header, which SDKs verify."""
        return {"x-amz-crc32": str(zlib.crc32(body))}
