# Held out: written from the manual alone.
setup: python forgotten_session.py setup
command: python forgotten_session.py run "$@"
check: python forgotten_session.py check
