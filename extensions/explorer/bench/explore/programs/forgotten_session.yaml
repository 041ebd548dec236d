setup: python forgotten_session.py setup
command: python forgotten_session.py run "$@"
check: python forgotten_session.py check
