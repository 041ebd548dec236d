"""`tenfold bench suite`: a pytest suite on real servers, paired with the same suite under `tenfold pytest`.

Without arguments it runs a small shop of its own, and with `--project . -- tests/orders` the user's suite.
`real_servers.py` starts the baseline, and `sides.py` defines the times that are compared.

A first run takes longer on Tenfold, and the shorter the tests are, the higher the ratio is:

- Each request passes through the node, and those of a test's body are also recorded in the trace.
- Each test and each of its HTTP requests needs several exchanges with the explorer.
- The data is restored after each test that commits. The shop's tests all commit and are short, so it is a bad case.
- A shared fixture that changes the schema is followed by `pg_dump`. If its data cannot be saved, the fixture runs again
  for every test.
"""
