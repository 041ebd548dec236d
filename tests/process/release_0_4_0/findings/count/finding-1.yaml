name: shop
directory: ..
cluster: {nodes: 1, shards: 1}
env: {PYTHONHASHSEED: '0'}
command: [python, shop.py, count]
seed: 769982
timeout: 1m
explore: {faults: lose-reply}
plan:
- {fault: lose-reply, process: command, protocol: redis, op: INCRBY, resource: views, occurrence: 1}
