"""ZooKeeper's client protocol. See extensions/zookeeper/README.md.

connection.py  the handshake, and the order of a connection's replies and events
service.py     rights, faults and the trace, on the request pipeline
sequencer.py   sends the node's requests to the tree's shard, and follows its events
watches.py     the watches of the node's clients
wire.py        the Jute encoding, and the limits on input
"""
