"""`tenfold reset`: empties every service of a running cluster. See docs/internals/backup.md.

background.py  the RPC service, and the tasks that follow the shard map
preparation.py the metadata leader's side: writes are refused before a reset begins
driver.py      the metadata leader's side: the order of the steps
shards.py      a shard leader's side: the log entries that empty one shard
contents.py    whether a node holds any data that a reset would delete
hook.py        how an engine or a protocol takes part, if it has state outside the shards

A reset has these effects besides deleting data:

- Running consumers of streams join their groups again.
- Redis and Memcached keep their subscriptions, and a delayed `flush_all` is cancelled.
- ZooKeeper's watches fire, and its sessions stay open.
- A Postgres session ends if it is in a transaction, holds an advisory lock, or uses a dropped role or database.
  A reset does not start a Postgres that was never used, and keeps its data if `sql` is not among the protocols.
- A node that is down catches up when it returns, and removes its blob files about an hour later.

This state stays:

- Sessions, so that a retry from before the reset is not applied again, and fences, so that an old token stays stale.
- The counters of producer ids, outbox entries, search documents and commits, so that no id is used twice.
- The floor of blobs, so that an old upload cannot be committed, and the data of deleted objects is still collected.
- Credentials, and the keys that describe the nodes.

A shard stores the last pass that it has completed, so a late request from a deposed driver cannot delete newer data.
"""
