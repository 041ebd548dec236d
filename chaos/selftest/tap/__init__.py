"""Stands between a check and its client, without changing the client's code.

calls.py        above the client: reports its calls
connections.py  below the client: loses replies, redirects requests, and cuts links
"""
