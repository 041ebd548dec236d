"""Pairs of a naive and a correct program. Each has an experiment file, whose commands take the argument `--naive`."""
