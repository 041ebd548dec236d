# Written blind by a model, from the manual alone.
setup: python double_trim.py setup
command: python double_trim.py run "$@"
check: python double_trim.py check
