"""The DynamoDB and DynamoDB Streams protocols (JSON 1.0), implemented with the client of the items engine.

The items engine (extensions/items/engine) is Tenfold's store of documents under a partition key and a sort key.

- `service`: the entry point, which combines all operations in one class.
- `writes`, `reads`, `pages` (Query and Scan), `tables`, `settings`, `streams`: the operations.
- `legacy`, `partiql`: older parameters and PartiQL statements, which are translated to expressions with `placeholders`.
- `definitions`, `descriptions`: from CreateTable and UpdateTable to a stored description, and from that to a response.
- `shapes`, `values`, `expressions`, `validation`, `errors`: what requests may contain, and the resulting errors.
- `capacity`: ConsumedCapacity.
- `access`, `faults`: the tables of a request, for access control and for injected faults.
"""
