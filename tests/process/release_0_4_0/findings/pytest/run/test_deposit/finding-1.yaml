test: ../../../shop_checks.py::test_deposit
standard_ports: false
plan:
- fault: race
  process: test
  protocol: redis
  op: SET
  resource: balance
  occurrence: 1
