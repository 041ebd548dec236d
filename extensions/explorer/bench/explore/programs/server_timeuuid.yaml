setup: python server_timeuuid.py setup
command: python server_timeuuid.py run "$@"
check: python server_timeuuid.py check
