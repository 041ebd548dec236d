"""Proxies in front of a user's own Redis or AWS endpoint, through which a finding is replayed on that server."""
