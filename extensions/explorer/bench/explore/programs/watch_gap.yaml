# Written blind by a model, from the manual alone.
setup: python watch_gap.py setup
processes:
  agent: python watch_gap.py work "$@"
command: python watch_gap.py run
check: python watch_gap.py check
