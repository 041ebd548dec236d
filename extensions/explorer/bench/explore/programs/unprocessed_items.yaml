setup: python unprocessed_items.py setup
command: python unprocessed_items.py run "$@"
check: python unprocessed_items.py check
