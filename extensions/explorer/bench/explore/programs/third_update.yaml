setup: python third_update.py setup
command: python third_update.py run "$@"
check: python third_update.py check
