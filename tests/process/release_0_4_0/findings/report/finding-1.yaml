name: shop
directory: ..
cluster: {nodes: 1, shards: 1}
env: {PYTHONHASHSEED: '0'}
command: [python, shop.py, report]
seed: 124545
timeout: 1m
explore: {strict: true, faults: error}
plan:
- {fault: error, code: '40001', process: command, protocol: postgres, op: COMMIT, resource: generate_series, occurrence: 1}
