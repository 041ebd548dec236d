# Written by a model after the rules for causes.
setup: python outdated_index.py setup
processes:
  editor: {command: python outdated_index.py run "$@", replicas: 2, wait: true}
explore: {faults: race}
check: python outdated_index.py check
