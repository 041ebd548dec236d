"""Serves Tenfold's own client, which sends each command straight to the leader of its key's shard.

gateway    takes the requests from the node's RPC service, also before the engine has started
batches    executes a batch of commands on the leader
sessions   remembers each client's latest writes, so that a retry takes effect once
transfers  holds the pieces of large requests and replies

`protocols/redis/native.py` connects them, and applies the rights, the fault rules and the trace of the Redis protocol.
"""
