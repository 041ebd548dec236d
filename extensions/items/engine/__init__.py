"""The items engine: DynamoDB-style tables in the SQLite database of each shard.

store.py        the operations and queries
tables.py       a shard's settings for each table, and item expiry (TTL)
indexes.py      secondary indexes and write units
drop.py         deletes the rows of a dropped table or index
streams.py      the change records of DynamoDB Streams
syntax.py       the syntax tree of DynamoDB expressions
grammar.py      the parser of expressions
reserved.py     the words that an expression cannot use as names
checks.py       checks of an expression against the placeholders of a request
expressions.py  the evaluation of expressions
cells.py        the data model of wide-column tables, which the Cassandra protocol uses
partitions.py   the reads and writes of wide-column tables
background.py   periodic maintenance on each shard's leader
"""
