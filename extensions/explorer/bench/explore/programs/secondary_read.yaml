command: python secondary_read.py run "$@"
check: python secondary_read.py check
explore: {faults: [default, stale-reads]}
