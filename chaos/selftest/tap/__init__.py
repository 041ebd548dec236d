"""Stands between a check and its client, without changing the client's code.

connections.py  below the client: loses replies, redirects requests, and cuts links
"""
