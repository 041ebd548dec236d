# Against the assumption that nothing happens between two writes.
processes:
  worker: {command: 'python early_checkpoint.py run "$@"', wait: true}
check: python early_checkpoint.py check
