"""Kill, pause and cut off nodes while elasticsearch-py writes, deletes and searches; what is there is found, and nothing else.

`--load search` asks by Tenfold's own client instead, and `--load search,elastic` by both. Exit codes as of `chaos run kill`."""

SETTLED = ("load", "elastic"), ("faults", "kill,pause,cut")
HIDDEN = "fencing rounds"
