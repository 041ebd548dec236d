"""Tell a run that is `unknown` because the machine lagged from one that is `unknown` for any other reason."""

from tenfold.chaos.selftest.checkers.excuses import blame_machine
from tenfold.chaos.selftest.checkers.result import Verdict


def is_undecided_only_by_lag(verdicts, undecided):
    """`verdicts` are by workload, and `undecided` has the lines of a combined check, each after its workload's name."""
    unknown = [workload for workload, verdict in verdicts.items() if verdict == Verdict.UNKNOWN]
    if not unknown or Verdict.VIOLATION in verdicts.values():
        return False
    for workload in unknown:
        reasons = [line for line in undecided if line.startswith(f"{workload}: ")]
        if not reasons or not all(reason.endswith(blame_machine("")) for reason in reasons):
            return False
    return True
