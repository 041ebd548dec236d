setup: python swallowed_abort.py setup
command: python swallowed_abort.py run "$@"
check: python swallowed_abort.py check
invariant: python swallowed_abort.py invariant
