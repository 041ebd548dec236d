"""Kill, pause and cut off nodes, fill their disks and damage files while boto3 writes, reads and lists objects of up to 256 MiB.

Each name is linearizable, every acknowledged object is there, and all nodes have its files whole again. Exit codes as of `chaos run
kill`."""

SETTLED = ("load", "s3"), ("faults", "kill,pause,cut,full,damage")
HIDDEN = "fencing rounds"
