processes:
  worker: {command: '"$PROGRAM" work "$@"', wait: true}
check: '"$PROGRAM" check'
