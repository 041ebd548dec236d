"""Stores and queries the collections of the MongoDB protocol. Each collection is in the SQLite database of one shard.

language/      what filters, updates, projections and expressions mean

On a shard's leader:
store.py       the entry point, which imports the other modules on first use
requests.py    dispatches operations and queries
catalog.py     the definitions of collections, index builds, and the deletion of expired and dropped data
alterations.py `create` and `collMod`
options.py     default collations, validators and views
drafts.py      the hidden collections that replace another in a rename or an `$out`
sizes.py       measures a collection
collection.py  the rows of one collection and of its indexes
indexes.py     index definitions, and the keys of a document
planner.py     chooses an index and its ranges
searches.py    `$text` and `$near`, which need an index
cells.py       the keys of a geospatial index
scans.py       reads one page of a query
writes.py      runs inserts, updates and deletes, and stores the results of retryable writes
changes.py     the change log
staging.py     a transaction's snapshot and its uncommitted writes
sessions.py    the state of each session's transaction

On the node to which the client is connected:
router.py      sends requests to the shards, and continues those that take several steps
pipeline.py    runs queries and aggregation pipelines
pipeline_context.py  what the stages of a pipeline share
stages.py      the stages that work on single documents or sort them
grouping.py    `$group` and the buckets
partitions.py  `$setWindowFields`, `$fill` and `$densify`
window_functions.py  the operators of `$setWindowFields`
joins.py       the stages that read another collection
outputs.py     `$out` and `$merge`
replacing.py   fills and publishes drafts
statistics.py  the figures of `collStats`
sorting.py     sorts in memory, and paces long computations
cursors.py     open cursors, which any node can reach
transactions.py    takes snapshots, and begins, commits and aborts transactions
change_streams.py  turns the change log into events
background.py  lets the other nodes read from this node's cursors

Elsewhere:
maintenance.py runs periodically on every node, and starts the maintenance of the shards that the node leads
failures.py    converts errors to and from the messages in which a shard returns them

See extensions/mongodb/README.md.
"""
