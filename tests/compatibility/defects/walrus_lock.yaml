command: ${PYTHON:-python} defects.py walrus_lock
check: ${PYTHON:-python} defects.py check
plan:
- {fault: lose-reply, process: command, protocol: redis, op: EVALSHA, resource: 'lock:*', shape: d893d8da0844b834c9c5a41fb79b469749e6f442, occurrence: 2}
