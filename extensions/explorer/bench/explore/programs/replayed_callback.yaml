# Written blind by a model, from the manual alone.
setup: python replayed_callback.py setup
command: python replayed_callback.py run "$@"
check: python replayed_callback.py check
