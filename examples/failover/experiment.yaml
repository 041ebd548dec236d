name: failover
cluster: {nodes: 3, shards: 1}

setup: python payments.py setup
processes:
  payments:
    command: python payments.py serve "$@"
    serves: APP_URL
load:
  rate: 10
  requests:
    - {request: "PUT /payments/p{n}", body: '{"cents": 500}'}
check: python payments.py check

duration: 15s
timeline:
  - {at: 3s, for: 5s, fault: kill, target: primary}
expect: {errors: 0, recovery: 10s}
