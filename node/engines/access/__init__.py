"""Stores the named credentials, and keeps each node's copy of them current. See docs/internals/security.md."""
