"""A Cypher interpreter. See extensions/graph/README.md.

Parsing:      `tokens`, `expression_parser`, `parser` and `schema_parser` build the tree in `syntax`.
Compiling:    `queries`, `projections`, `writes` and `expressions` turn the tree into closures, and check it against
              a `scope`. No closure runs before the whole query has passed that check.
Matching:     `patterns` compiles a pattern, `seeks` finds its index look-ups, `planner` chooses among the
              `moves` of the search, and `traversal` follows relationships.
Library:      `functions`, `aggregates`, `procedures`, `schema`
Entry points: `execution` in a worker process, and `classification` in the node's main process.

These rules of the language are easy to miss:

- An integer overflow or an integer division by zero is an `ArithmeticError`. Floats follow IEEE 754.
- The current time is fixed for each query. Datetimes are ordered by their instants, but equal only in one time zone.
- Uniqueness compares values as `=` does, so 1 equals 1.0.
- A map projection without `AS`, such as `n {.name}`, takes the name of its variable.
- Adjacent items of `SET` on the properties of one variable all see its old values.
- Reading a property or the labels of something that the query has deleted fails with `EntityNotFound`.

These decide the speed of a query:

- An equality with the result of a subquery uses no index, so compute that result in a `WITH` first.
- A variable-length pattern visits each node only once if the path and its relationships have no variable or properties,
  its least length is 0 or 1, and the next clause is `DISTINCT` or has only distinct aggregates.
- `shortestPath` is a breadth-first search, also with `all` or `none` on its nodes or relationships, or a limit on its
  length. Another condition on the path can require trying every path.
"""
