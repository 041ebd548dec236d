"""`tenfold chaos explore`, which tries every fault at every request. See docs/internals/exploration.md."""
