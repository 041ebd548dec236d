command: ${PYTHON:-python} defects.py transaction
check: ${PYTHON:-python} defects.py check
plan:
- {fault: lose-reply, process: command, protocol: redis, op: EXEC, resource: '*', shape: SET, occurrence: 1}
