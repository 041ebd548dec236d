# Written by a model after the rules for causes.
setup: python swept_reminder.py setup
processes:
  worker: python swept_reminder.py run "$@"
command: python swept_reminder.py add
explore: {faults: race}
check: python swept_reminder.py check
