"""Property graphs with Cypher queries. See extensions/graph/README.md.

In the shard:             `store` keeps the nodes and relationships of each graph.
On the client's server:   `transaction` runs queries and commits their changes, with `storage`, `write_turns`
                          and `worker_pool`.
In a worker process:      `worker` runs the queries for that server, with `graph_copy`, `entity_table` and the
                          packages `cypher` and `values`.
"""
