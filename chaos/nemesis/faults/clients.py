"""The faults of client processes: the workers of a built-in workload, or the user's own program."""

from __future__ import annotations

from collections.abc import Sequence
from enum import StrEnum

from tenfold.chaos.nemesis.fault import Fault


class ClientFault(StrEnum):
    KILL = "kill"
    LEAVE = "leave"
    PAUSE = "pause"
    PARTITION = "partition"


CLIENT_FAULT_MEANINGS: dict[str, str] = {
    ClientFault.KILL: "The process was killed with SIGKILL and started again. Work that it had begun was left "
    "unfinished, and messages that it had not acknowledged were delivered again.",
    ClientFault.LEAVE: "The process exited cleanly and was replaced.",
    ClientFault.PAUSE: "The process was frozen with SIGSTOP, as in a long garbage collection. Its locks, leases and "
    "visibility timeouts may have expired before it resumed.",
    ClientFault.PARTITION: "The process could not reach the cluster.",
}


class Holder(Fault):
    """Kill only lock holders, so that no leader changes. Only for `chaos run --workload lock`."""

    name = "holder"
    advice = "it needs `--workload lock` and a --duration of a few seconds"

    @classmethod
    def evidence(cls) -> Sequence[str]:
        return ["kill-holder"]
