setup: python restarted_cursor.py setup
command: python restarted_cursor.py run "$@"
check: python restarted_cursor.py check
