# Written by a model after the rules for causes.
setup: python dangling_avatar.py setup
processes:
  worker: {command: python dangling_avatar.py run "$@", wait: true}
explore: {faults: crash}
check: python dangling_avatar.py check
