"""DynamoDB's subset of PartiQL. A statement is translated to the request of an ordinary operation.

- `tokens`, `parser`, `statements`: from the text to a statement.
- `requests`: from a statement and a table's schema to requests.
- `operations`: ExecuteStatement, BatchExecuteStatement and ExecuteTransaction.
"""
