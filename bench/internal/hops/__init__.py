"""`tenfold bench hops`: lists what the nodes do for one request, from the socket to the reply.

A *hop* is one callback of a node's event loop: a task resumes, a socket has data, or a timer fires. A *step* is a
function within a hop that is listed by itself, such as the sync of the log. Either is recorded as a *span*.

traced_node  a node that records its spans
timeline     turns the spans of many requests into the rows of a typical one
command      sends the requests, and prints the tables
"""
