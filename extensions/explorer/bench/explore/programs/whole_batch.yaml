# Written by a model after the rules for causes.
setup: python whole_batch.py setup
processes:
  worker: python whole_batch.py run "$@"
explore: {faults: "error:redis"}
check: python whole_batch.py check
