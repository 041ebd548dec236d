setup: python on_call_skew.py setup
processes:
  worker:
    command: python on_call_skew.py run "$@"
    replicas: 2
    wait: true
check: python on_call_skew.py check
