setup: python last_message_wins.py setup
command: python last_message_wins.py run "$@"
check: python last_message_wins.py check
