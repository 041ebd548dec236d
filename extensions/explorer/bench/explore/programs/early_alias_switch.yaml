processes:
  worker:
    command: python early_alias_switch.py run "$@"
    wait: true
check: python early_alias_switch.py check
