name: shop
directory: ..
cluster: {nodes: 1, shards: 1}
env: {PYTHONHASHSEED: '0'}
command: [python, shop.py, order]
seed: 333804
timeout: 1m
explore: {rerun: true, faults: crash}
plan:
- {fault: crash-after, process: command, protocol: redis, op: SET, resource: order, shape: NX, occurrence: 1}
