# Written blind by a model, from the manual alone.
setup: python refreshed_version.py setup
command: python refreshed_version.py run "$@"
check: python refreshed_version.py check
