"""`tenfold serve` and `tenfold token`: found or join a cluster on several hosts. See docs/internals/security.md."""
