command: python spent_iterator.py run "$@"
check: python spent_iterator.py check
