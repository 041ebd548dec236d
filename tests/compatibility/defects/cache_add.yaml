command: ${PYTHON:-python} defects.py cache_add
check: ${PYTHON:-python} defects.py check
plan:
- {fault: lose-reply, process: command, protocol: redis, op: SETNX, resource: '*', occurrence: 1}
