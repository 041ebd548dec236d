"""The logic of the edge, Tenfold's HTTP gateway: routing, policies, load balancing and caching.

Start with `exchange`, which holds the state of one request. Sockets and HTTP parsing are in
`extensions/edge/protocols/edge`. See extensions/edge/README.md.
"""
