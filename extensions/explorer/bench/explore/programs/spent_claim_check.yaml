# Written blind by a model, from the manual alone.
setup: python spent_claim_check.py setup
processes:
  worker: python spent_claim_check.py work "$@"
command: python spent_claim_check.py run
drain: python spent_claim_check.py drain
check: python spent_claim_check.py check
