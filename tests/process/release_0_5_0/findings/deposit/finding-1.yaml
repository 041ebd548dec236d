name: shop
directory: ..
cluster: {nodes: 1, shards: 1}
env: {PYTHONHASHSEED: '0'}
command: [python, shop.py, deposit]
seed: 630314
timeout: 1m
explore: {faults: race}
plan:
- fault: race
  process: command
  protocol: redis
  op: SET
  resource: balance
  occurrence: 1
  order:
  - {process: command, protocol: redis, op: GET, resource: balance, occurrence: 1}
  - {process: command, protocol: redis, op: GET, resource: balance, occurrence: 2}
  - {process: command, protocol: redis, op: SET, resource: balance, occurrence: 2}
  - {process: command, protocol: redis, op: SET, resource: balance, occurrence: 1}
