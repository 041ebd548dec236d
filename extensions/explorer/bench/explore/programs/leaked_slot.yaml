# Written by a model after the rules for causes.
processes:
  worker: {command: python leaked_slot.py run "$@", wait: true}
explore: {faults: crash}
check: python leaked_slot.py check
