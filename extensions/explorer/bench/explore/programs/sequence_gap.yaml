# Written blind by a model, from the manual alone.
setup: python sequence_gap.py setup
command: python sequence_gap.py run "$@"
check: python sequence_gap.py check
