test: ../../../web_checks.py::test_fee_and_bonus
standard_ports: false
plan:
- fault: overlap
  process: test
  protocol: redis
  op: SET
  resource: ann
  occurrence: 1
  requests:
  - route: POST /fee
    occurrence: 1
    held: true
  - route: POST /bonus
    occurrence: 1
