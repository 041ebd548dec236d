"""Keep a user's program away from the servers of the user's own host. See docs/reference/test-environment.md.

A *host server* is a process outside Tenfold that listens where a client looks by default: on a standard port such as
6379, on a *further port* that the user has named with `--port`, or on a default Unix socket. A program under test that
reached one would write to real data.

Redirecting clients one library at a time misses subprocesses and clients written in C. So the whole command, with its
cluster, moves into a network namespace that has only loopback:

1. `guard` looks for host servers (`host_servers`), and decides whether a namespace is needed and possible.
2. The command replaces its process with `enter.py`, which creates the namespace and starts the command again in it.
   The process id, the terminal and the user stay the same, so signals and exit codes need no forwarding.
3. The second start finds a `Namespace` in its environment, and continues. Its cluster serves the standard ports.

The only ways out lead to the servers that the user has named, such as a dependency's upstream. `relay.py` serves them.
"""
