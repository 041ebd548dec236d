setup: python finally_acknowledged.py setup
processes:
  worker:
    command: python finally_acknowledged.py run "$@"
check: python finally_acknowledged.py check
