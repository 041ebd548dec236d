"""Kill, pause and cut off nodes while confluent_kafka produces and a group consumes, whose members are killed, leave and are stopped.

Every record arrives, in order, and once but where a commit was not acknowledged. Exit codes as of `chaos run kill`."""

SETTLED = ("load", "kafka"), ("faults", "kill,pause,cut")
HIDDEN = "fencing rounds"
