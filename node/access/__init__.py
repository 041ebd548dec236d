"""A node's copy of the named credentials, and the checks of native requests. See docs/internals/security.md."""
