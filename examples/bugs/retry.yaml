setup: python retry.py setup
command: python retry.py run "$@"
check: python retry.py check
faults: [lose-reply]
