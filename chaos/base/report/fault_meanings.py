"""The explanation of each kind of fault that the HTML reports show, for a reader who has not met it before."""

from __future__ import annotations

from tenfold.cluster.faults.kinds import Kind

NODE_AND_REQUEST_FAULTS = {
    **{kind.value: kind.spec.meaning for kind in Kind},
    "kill": "The node was killed with SIGKILL. Its connections broke, and requests in flight may or may not have taken "
    "effect.",
    "kill-all": "A majority of the nodes, or all, were killed at once. Their unsynced writes stayed in the page cache.",
    "power": "The nodes were killed at once, and lost what they had not synced to their logs and blob files.",
    "wipe": "The node was killed, and came back with an empty disk.",
    "pause": "The node was frozen with SIGSTOP. Its connections stayed open, and nothing answered until it resumed.",
    "pause-both": "A leader was frozen with SIGSTOP, together with a lock holder if the workload has any.",
    "partition-in": "The node received no messages from other nodes, but could still send them.",
    "partition-out": "The node's messages reached no other node, but it still received theirs.",
    "partition-both": Kind.PARTITION.spec.meaning,
    "partition-pair": "The node's messages to one other node were lost.",
    "jump": "The node's clock jumped forwards or backwards.",
    "roll": "The node handed over its shards, stopped and started again.",
    "add": "New nodes joined the cluster.",
    "rebalance": "Replicas were spread evenly over the nodes.",
    "replicas": "The replication factor changed to this number.",
    "outage": "All nodes of the zone were down.",
    "drain": "The node's replicas moved to other nodes.",
    "remove": "The node was removed from the cluster.",
    "refill": "A node with an empty disk rebuilt its replicas from the other nodes.",
    "lose-chunks": "The node's object files were deleted.",
    "rot-chunks": "Bits were flipped in the node's object files.",
    "make-whole": "The cluster repaired the damaged object files.",
    "lag": "A Postgres standby fell behind the primary.",
}
"""The faults that hit a node or a single request, and the steps of membership changes and repairs."""

PROCESS_FAULTS = {
    "kill": "The process was killed with SIGKILL and started again. Work that it had begun was left unfinished, and "
    "messages that it had not acknowledged were delivered again.",
    "pause": "The process was frozen with SIGSTOP, as in a long garbage collection. Its locks, leases and visibility "
    "timeouts may have expired before it resumed.",
    "cut": "The process could not reach the cluster.",
    "partition": "The process could not reach the cluster.",
    "leave": "The process exited cleanly and was replaced.",
}
"""The faults that hit a client process: a worker of a built-in workload, or the user's own program."""


def explain_fault(kind: str, *, on_process: bool = False) -> str:
    """Return the explanation of a fault, or "" if there is none.

    `kind` is the name that reports show, such as `partition-in`. `on_process` says that the fault hit a client process
    instead of a node or a request.
    """
    return (PROCESS_FAULTS if on_process else NODE_AND_REQUEST_FAULTS).get(kind, "")
