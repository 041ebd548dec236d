"""Serves Cassandra's native protocol, version 4.

The rows are stored as wide-column tables in the items engine, the replicated table store that runs in each shard.

endpoint.py       connections: the handshake, logins and events
wire.py           the encoding of requests and responses
service.py        authorizes and runs a request, and applies injected faults
statements.py     the execution plans of statements, and the cache of prepared ones
failures.py       the errors for timeouts and unknown outcomes
offload.py        moves long computations to a thread
cql/              the language: parsers, types and functions
schema.py         keyspaces, tables and columns
catalog.py        the stored schema, and this node's copy of it
definitions.py    what CREATE, ALTER and DROP do to the schema; `options.py` checks their options
system_tables.py  the tables from which drivers learn the topology and the schema
describe.py       DESCRIBE
storage.py        the calls to the items engine
rows.py           reads rows in Cassandra's order, from one partition or all shards
predicates.py     the tests of WHERE and IF
restrictions.py   turns a WHERE clause into partitions, ranges and filters
selection.py      the columns of a result
reads.py          SELECT
assignments.py    turns assignments into changes of cells
writes.py         INSERT, UPDATE and DELETE
commits.py        applies those writes, alone or in a batch, and tests their conditions
"""
