name: shop
directory: ..
cluster: {nodes: 1, shards: 1}
env: {PYTHONHASHSEED: '0'}
command: [python, shop.py, count]
seed: 409817
timeout: 1m
explore: {faults: 'lose-reply,error,all-retries'}
plan:
- {fault: lose-reply, process: command, protocol: redis, op: INCRBY, resource: views, occurrence: 1}
