"""Oracles: invariant checkers that inspect the internals of every node while the simulation runs."""
