command: ${PYTHON:-python} defects.py redis_py_lock
check: ${PYTHON:-python} defects.py check
plan:
- {fault: lose-reply, process: command, protocol: redis, op: SET, resource: '*', shape: NX, occurrence: 1}
