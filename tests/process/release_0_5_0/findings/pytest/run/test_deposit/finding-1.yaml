test: ../../../shop_checks.py::test_deposit
standard_ports: false
plan:
- fault: race
  process: test
  protocol: redis
  op: SET
  resource: balance
  occurrence: 1
  order:
  - process: test
    protocol: redis
    op: GET
    resource: balance
    occurrence: 1
  - process: test
    protocol: redis
    op: GET
    resource: balance
    occurrence: 2
  - process: test
    protocol: redis
    op: SET
    resource: balance
    occurrence: 2
  - process: test
    protocol: redis
    op: SET
    resource: balance
    occurrence: 1
