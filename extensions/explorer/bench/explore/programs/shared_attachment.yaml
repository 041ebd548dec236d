# Written by a model after the rules for causes.
setup: python shared_attachment.py setup
command: python shared_attachment.py run "$@"
explore: {faults: lose-reply}
check: python shared_attachment.py check
