"""Kill, pause and restart nodes while psycopg moves money, let standbys lag as the primary dies, and lose disks.

No acknowledged commit is lost, every sum is right and no answer stale. Exit codes as of `chaos run kill`."""

SETTLED = ("load", "postgres"), ("faults", "kill,pause,rolling,standby,disk"), ("nodes", 3)
HIDDEN = "fencing"
