setup: python timeout_means_unwritten.py setup
command: python timeout_means_unwritten.py run "$@"
check: python timeout_means_unwritten.py check
