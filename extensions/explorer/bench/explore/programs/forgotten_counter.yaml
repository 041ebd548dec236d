command: python forgotten_counter.py run "$@"
check: python forgotten_counter.py check
explore: {faults: lose-write}
