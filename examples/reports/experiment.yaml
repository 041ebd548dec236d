name: reports
cluster: {nodes: 3, shards: 2}

setup: python reports.py setup
processes:
  worker:
    command: python reports.py work
    replicas: 3
    wait: true
command: python reports.py office "$@"
check: python reports.py check

until: command
timeline:
  # The first report takes long to store, so the other workers find it missing. Only the lock keeps them away.
  - {fault: slow, target: dynamodb, op: PutItem, first: 1, by: 500ms}
  # The commit of the correction is slow, so the dashboard refreshes in the middle of it.
  - {fault: slow, target: dynamodb, op: UpdateItem, first: 1, by: 3s}
