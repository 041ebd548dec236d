"""`pytest --tenfold-explore`, which explores existing tests. See docs/internals/exploration.md."""
