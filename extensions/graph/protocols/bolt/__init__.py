"""Bolt, the protocol of Neo4j's drivers, over the graph engine.

`endpoint` accepts connections, `framing` reads and writes their messages, and `codec` encodes those. `session` is the
state machine of one connection. It passes each query to `requests`, which authorizes, counts and runs it.
"""
