# Written blind by a model, from the manual alone.
setup: python aborted_batch.py setup
command: python aborted_batch.py run "$@"
check: python aborted_batch.py check
explore: {rerun: true}
