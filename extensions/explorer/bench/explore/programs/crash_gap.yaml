setup: python crash_gap.py setup
processes:
  worker: {command: 'python crash_gap.py work "$@"', wait: true}
check: python crash_gap.py check
