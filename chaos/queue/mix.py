"""Kill, pause and cut off nodes while boto3 sends and receives; every message arrives, in order within its group, and none twice.

`--load queue` asks by Tenfold's own client instead, and `--load queue,sqs` by both. Exit codes as of `chaos run kill`."""

SETTLED = ("load", "sqs"), ("faults", "kill,pause,cut")
HIDDEN = "fencing rounds"
