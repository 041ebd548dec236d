test: ../../../web_checks.py::test_redeem
standard_ports: false
plan:
- fault: double-submit
  process: test
  protocol: redis
  op: SET
  resource: spring
  occurrence: 1
  requests:
  - route: POST /redeem/<code>
    occurrence: 1
