setup: python conflict_means_exists.py setup
command: python conflict_means_exists.py run "$@"
check: python conflict_means_exists.py check
