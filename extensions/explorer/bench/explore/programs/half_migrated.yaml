# Written blind by a model, from the manual alone.
setup: python half_migrated.py setup
command: python half_migrated.py run "$@"
check: python half_migrated.py check
explore: {rerun: true}
