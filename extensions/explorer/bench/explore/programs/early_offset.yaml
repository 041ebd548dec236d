setup: python early_offset.py setup
processes:
  worker:
    command: python early_offset.py run "$@"
check: python early_offset.py check
