command: ${PYTHON:-python} defects.py arq_enqueue
check: ${PYTHON:-python} defects.py check
plan:
- {fault: lose-reply, process: command, protocol: redis, op: EXEC, resource: '* arq:job:*', shape: PSETEX; ZADD, occurrence: 1}
