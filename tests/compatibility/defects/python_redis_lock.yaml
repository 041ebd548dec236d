command: ${PYTHON:-python} defects.py python_redis_lock
check: ${PYTHON:-python} defects.py check
plan:
- {fault: lose-reply, process: command, protocol: redis, op: SET, resource: 'lock:*', shape: NX, occurrence: 1}
