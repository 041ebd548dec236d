"""A Cypher interpreter. See extensions/graph/README.md.

Parsing:      `tokens`, `expression_parser`, `parser` and `schema_parser` build the tree in `syntax`.
Compiling:    `queries`, `projections`, `writes` and `expressions` turn the tree into closures, and check it against
              a `scope`. No closure runs before the whole query has passed that check.
Matching:     `patterns` compiles a pattern, `seeks` finds its index look-ups, `planner` chooses among the
              `moves` of the search, and `traversal` follows relationships.
Library:      `functions`, `aggregates`, `procedures`, `schema`
Entry points: `execution` in a worker process, and `classification` in the node's main process.
"""
