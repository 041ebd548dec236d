# Written blind by a model, from the manual alone.
dependencies:
  directory: {variable: DIRECTORY_URL, stub: {body: '{"employees": ["ann", "bob"]}'}}
setup: python empty_means_prune.py setup
command: python empty_means_prune.py run "$@"
check: python empty_means_prune.py check
