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

Inside the namespace, `sudo` does not work, and other users' files seem to belong to `nobody`, unless the user is root.
Each worker of xdist has a namespace and a cluster of its own. With `--jobs` above 1, with `--against`, or with an
upstream on a standard port, the cluster does not have the standard ports, so the program must use the variables.

Isolation is impossible, and the command stops, in these cases besides a refusal of the kernel:

- `chaos test` uses a running cluster. Let it start a fresh one.
- The marker `tenfold_explore` is used alone with xdist. Add `--tenfold-isolate`.
- Another program calls `pytest.main`, as some editors do. Use `tenfold pytest`.

The limits are these:

- A server on another port, or one that starts later, is not noticed. With `--isolate`, it is out of reach anyway.
- Installed pytest plugins, and those of `-p`, are imported before the check. With the marker alone, so are the test
  modules, and what they send on import reaches the host's server.
- If a server creates its socket again in a shared folder such as /tmp, the socket is covered when inotify reports it.
  A connection within those milliseconds gets through.
- Root without CAP_SYS_ADMIN, as in a rootless container, is the only user in its namespace. Postgres refuses to run as
  root, so it is not available there.
"""
