"""The engine that runs the commands of the Redis protocol. docs/internals/cache.md explains how it works.

A *database* is one of Redis's numbered databases, and a *keyspace* holds the keys of one shard in one database.

engine           `CacheEngine`, one per node, which builds the parts below and runs their maintenance
environment      the clocks, memory, settings and tasks that all parts share
commands/        the commands on keys, as functions of a keyspace
memory/          values, keyspaces, memory limits and eviction
sharding/        which node serves a key, and how commands get there
persistence/     databases that are backed by the key-value store (write-through, write-around, write-back)
durable/         databases in which every command is committed to one shard's log; `machine` stores their records
transactions/    MULTI and EXEC, scripts, and commands whose keys are on several nodes
native/          the requests of Tenfold's own client, which arrive over gRPC at the leader of their shard
scripting/       the Lua interpreter and its libraries
peer_connection  serves the commands that other nodes forward
change_feed      reports changed keys to the nodes whose clients cache them; `change_follower` is their end
shared_config    the settings that apply to the whole cache, such as `notify-keyspace-events`
reply            replies that have not arrived yet
resp, wire       encoding and decoding RESP, and writing it to a socket
errors           error replies, worded as Redis words them
"""
