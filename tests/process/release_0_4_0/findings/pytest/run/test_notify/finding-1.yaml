test: ../../../shop_checks.py::test_notify
standard_ports: false
plan:
- fault: error
  all_retries: true
  process: test
  protocol: redis
  op: SADD
  resource: mails
  occurrence: 1
