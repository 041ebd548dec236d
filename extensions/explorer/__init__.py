"""Test users' programs: `chaos test`, `chaos explore` and `tenfold pytest`, and the runtime that they share."""
