name: shop
directory: ..
cluster: {nodes: 1, shards: 1}
env: {PYTHONHASHSEED: '0'}
command: [python, shop.py, notify]
seed: 495666
timeout: 1m
explore: {faults: all-retries}
plan:
- {fault: error, all_retries: true, process: command, protocol: redis, op: SADD, resource: mails, occurrence: 1}
