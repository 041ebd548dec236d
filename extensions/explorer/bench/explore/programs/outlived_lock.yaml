processes:
  worker:
    command: python outlived_lock.py run "$@"
    replicas: 2
    wait: true
check: python outlived_lock.py check
