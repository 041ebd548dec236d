# Against the assumption that the calls of a class behave alike.
command: python guest_order.py run "$@"
check: python guest_order.py check
