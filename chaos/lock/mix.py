"""Kill, pause and cut off nodes and holders of locks, and let clocks lie; no two may hold at once, and no stale write may be
accepted.

What cannot be done on this machine is skipped, and the result says so. Exit codes as of `chaos run kill`."""

SETTLED = ("load", "lock"), ("faults", "kill,pause,cut,clock")
HIDDEN = "load rounds"
