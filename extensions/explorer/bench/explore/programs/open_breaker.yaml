# Against the assumption that an absorbed fault leaves no trace in the client.
command: python open_breaker.py run "$@"
check: python open_breaker.py check
