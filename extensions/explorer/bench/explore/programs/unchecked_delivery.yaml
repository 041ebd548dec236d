setup: python unchecked_delivery.py setup
command: python unchecked_delivery.py run "$@"
check: python unchecked_delivery.py check
