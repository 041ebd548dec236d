command: ${PYTHON:-python} defects.py queue_compact
check: ${PYTHON:-python} defects.py check
plan:
- {fault: lose-reply, process: command, protocol: redis, op: LPOP, resource: 'rq:queue:_compact:*', occurrence: 1}
