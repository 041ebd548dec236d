test: ../../../shop_checks.py::test_count
standard_ports: false
plan:
- fault: lose-reply
  process: test
  protocol: redis
  op: INCRBY
  resource: views
  occurrence: 1
