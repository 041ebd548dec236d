# Against the assumption that a client treats errors and throttles alike.
setup: python throttle_means_later.py setup
command: python throttle_means_later.py run "$@"
check: python throttle_means_later.py check
