"""Memcached's text protocol, on the distributed cache. extensions/memcached/README.md describes the path of a request.

`parser` turns bytes into requests, `session` decides who may send them, and `connection` runs them in order.
`batched_gets` and `batched_sets` are the connection's shortcuts for the most common requests.
`key_commands` translates to and from the commands of the cache engine, and `server_commands` answers the others.
"""
