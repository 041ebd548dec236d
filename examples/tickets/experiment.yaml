name: tickets
cluster: {nodes: 3, shards: 2}

setup: python tickets.py setup
processes:
  shop: python tickets.py shop "$@"
  payments: python tickets.py payments "$@"
command: python fans.py buy
check: python fans.py check

until: command
timeline:
  # The first sale reaches the database late, long after its hold of 1 s has expired.
  - {fault: slow, resource: tickets, writes_only: true, first: 1, by: 4s}
  # The first payment is queued, but the reply is lost, so boto3 sends it again.
  - {fault: lose-reply, target: sqs, op: SendMessage, first: 1}
