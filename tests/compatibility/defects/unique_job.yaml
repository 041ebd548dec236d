command: ${PYTHON:-python} defects.py unique_job
check: ${PYTHON:-python} defects.py check
plan:
- {fault: lose-reply, process: command, protocol: redis, op: EVALSHA, resource: 'rq:job:* rq:queue:*', shape: 5cee5213d2ee93f19f93badbfc1c8abbccde5baf, occurrence: 1}
