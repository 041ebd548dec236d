command: ${PYTHON:-python} defects.py delta_append
check: ${PYTHON:-python} defects.py check
plan:
- {fault: lose-reply, process: command, protocol: s3, op: PutObject, resource: '* */table/_delta_log/*.json', shape: if-none-match, occurrence: 1}
