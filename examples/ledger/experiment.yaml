name: ledger
cluster: {nodes: 3, shards: 2}

setup: python ledger.py setup
processes:
  projection: python ledger.py project "$@"
command: python ledger.py simulate "$@"
check: python ledger.py check

until: command
duration: 60s
timeline:
  # The table fails its third update, and also boto3's retry of it. The stream keeps working.
  - {fault: error, target: dynamodb, op: UpdateItem, skip: 2, first: 2}
