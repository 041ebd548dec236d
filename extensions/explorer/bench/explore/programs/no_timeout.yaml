command: python no_timeout.py run "$@"
check: python no_timeout.py check
timeout: 6s
explore: {faults: hang}
