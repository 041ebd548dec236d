"""Serves a node's Prometheus metrics and its health checks over HTTP, whichever protocols are enabled."""
