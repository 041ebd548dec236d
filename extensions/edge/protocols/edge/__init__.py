"""The network side of the edge, Tenfold's HTTP gateway: listeners, HTTP/1.1 connections, tunnels and timeouts.

`proxy` leads a request from a client connection to a backend connection, using the routes, policies and cache of
`extensions/edge/engine`. `server` starts and stops it. See extensions/edge/README.md.

An `Exchange` holds one request and its response.
"""
