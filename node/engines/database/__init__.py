"""The SQLite database of a shard, replicated as page deltas. Queues, items, blobs and search keep their tables here.

A *delta* is the set of pages that one commit has changed. A *store* is the tables of one service, with the operations
on them. The *outbox* holds operations that are waiting to be delivered to other shards.

base.py        `BaseStore`, the class that a service extends to get tables
database.py    routes operations and queries to the stores, and holds the outbox
migrations.py  creates the tables of a store and upgrades them
batched_migrations.py  builds new indexes in batches; background.py drives that in idle shards
machine.py     the Raft state machine: runs commands on the leader, applies deltas and answers queries on every replica
leader.py      runs a batch of commands and isolates the operations that fail
connection.py  an SQLite connection with a time limit
errors.py      turns exceptions into errors for the caller
vfs.py         the SQLite virtual file system over a `PageStore`
pages.py       the pages that are applied, pending and being written
deltas.py      the format of a commit in the Raft log
free_pages.py  finds the pages that a commit has freed
counters.py    advances the counters of a restored database
wipe.py        empties the tables when the cluster's data is reset

See docs/internals/shard-database.md.
"""
