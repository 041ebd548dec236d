name: shop
directory: ..
cluster: {nodes: 1, shards: 1}
env: {PYTHONHASHSEED: '0'}
command: [python, shop.py, deposit]
seed: 13307
timeout: 1m
explore: {faults: race}
plan:
- {fault: race, process: command, protocol: redis, op: SET, resource: balance, occurrence: 1}
