"""Planted bugs: classic mistakes patched into the production code to test that the checkers find them.

The simulator patches a bug into its own process, and `chaos run --bug` starts real nodes through `planted_node.py`.
`catalogue.py` collects the bugs.

Each function under `@plant` replaces the named production function while its bug is injected, and an `ORIGINAL_`
constant keeps the real one. The function's name is the bug's name on the command line, so it cannot change. The
arguments `profile`, `faults` and `workload` tell the search which simulated runs are likely to expose the bug.
`patch.py` has the details.
"""
