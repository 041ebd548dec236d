"""`tenfold reset`: empties every service of a running cluster. See docs/internals/backup.md.

background.py  the RPC service, and the tasks that follow the shard map
preparation.py the metadata leader's side: writes are refused before a reset begins
driver.py      the metadata leader's side: the order of the steps
shards.py      a shard leader's side: the log entries that empty one shard
contents.py    whether a node holds any data that a reset would delete
hook.py        how an engine or a protocol takes part, if it has state outside the shards
"""
