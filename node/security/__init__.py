"""A node's certificate and secrets, and its decision who may call what. See docs/internals/security.md."""
