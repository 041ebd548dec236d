setup: python fresh_payment_id.py setup
command: python fresh_payment_id.py run "$@"
check: python fresh_payment_id.py check
