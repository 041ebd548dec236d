name: rides
cluster: {nodes: 3, shards: 2}

setup: python rides.py setup
processes:
  dispatcher:
    command: python rides.py dispatch "$@"
    replicas: 2
command: python rides.py request
check: python rides.py check

until: command
timeline:
  # The first command that locks a driver is held up until the burst is over. The other dispatcher works on.
  - {fault: slow, target: redis, op: SET, first: 1, by: 20s}
