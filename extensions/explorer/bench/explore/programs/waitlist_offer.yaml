# Written by a model after the rules for causes.
setup: python waitlist_offer.py setup
processes:
  worker: {command: python waitlist_offer.py run "$@", replicas: 2, wait: true}
explore: {faults: race}
check: python waitlist_offer.py check
