"""The faults of client processes."""

from __future__ import annotations

from collections.abc import Sequence

from tenfold.chaos.nemesis.fault import Fault

CLIENT_FAULT_MEANINGS = {
    "kill": "The process was killed with SIGKILL and started again. Work that it had begun was left unfinished, and "
    "messages that it had not acknowledged were delivered again.",
    "pause": "The process was frozen with SIGSTOP, as in a long garbage collection. Its locks, leases and visibility "
    "timeouts may have expired before it resumed.",
    "partition": "The process could not reach the cluster.",
    "leave": "The process exited cleanly and was replaced.",
}
"""The faults that hit a client process: a worker of a built-in workload, or the user's own program."""


class Holder(Fault):
    """Kill only lock holders, so that no leader changes. Only for `chaos run --workload lock`."""

    name = "holder"
    advice = "it needs `--workload lock` and a --duration of a few seconds"

    @classmethod
    def evidence(cls) -> Sequence[str]:
        return ["kill-holder"]
