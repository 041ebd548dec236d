command: ${PYTHON:-python} defects.py procrastinate_defer
check: ${PYTHON:-python} defects.py check
plan:
- {fault: lose-reply, process: command, protocol: postgres, op: SELECT, shape: 'unnest( procrastinate_defer_jobs_v1( ARRAY[(?, NULL, NULL, ?, NULL)]::procrastinate_job_to_defer_v1[] ) ) AS id;', occurrence: 1}
