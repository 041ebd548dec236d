# Against the assumption that a shorter back-off changes nothing.
command: python lease_in_backoff.py run "$@"
check: python lease_in_backoff.py check
