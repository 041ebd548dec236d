"""Tokens, certificates and identities, as nodes and clients both use them. See docs/internals/security.md."""
