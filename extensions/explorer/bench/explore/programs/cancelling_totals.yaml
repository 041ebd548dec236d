# Against the assumption that the faults of one run do not mask each other.
command: python cancelling_totals.py run "$@"
check: python cancelling_totals.py check
