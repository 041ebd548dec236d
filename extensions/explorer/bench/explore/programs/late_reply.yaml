# Written blind by a model, from the manual alone.
setup: python late_reply.py setup
command: python late_reply.py run "$@"
check: python late_reply.py check
