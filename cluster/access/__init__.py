"""Access control: rights, grants and named credentials. See docs/internals/security.md."""
