"""Connections to nodes, over gRPC or, within one host, over Unix sockets. See docs/internals/network.md."""
