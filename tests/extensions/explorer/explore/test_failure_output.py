"""The line that a report quotes from the output of a failed command."""

import pytest

from tenfold.extensions.explorer.explore.evidence.failure_output import find_error_line

EXCERPTS = {
    "node --test": (
        """\
not ok 2 - deposit once
  ---
  duration_ms: 2.585355
  location: 'n.test.js:2:22'
  failureType: 'testCodeFailure'
  error: |-
    Expected values to be strictly equal:

    200 !== 100

  code: 'ERR_ASSERTION'
  ...
1..2
# fail 1
# duration_ms 740.203919
""",
        "deposit once: Expected values to be strictly equal: 200 !== 100",
    ),
    "its reporter spec": (
        """\
✔ opens (13.461774ms)
✖ deposit once (4.217453ms)
  AssertionError [ERR_ASSERTION]: Expected values to be strictly equal:

  200 !== 100

      at TestContext.<anonymous> (n.test.js:2:59)
\N{INFORMATION SOURCE} duration_ms 1695.53922
""",
        "deposit once: AssertionError [ERR_ASSERTION]: Expected values to be strictly equal: 200 !== 100",
    ),
    "Jest": (
        """\
FAIL ./j.spec.js
  ✕ deposit once (28 ms)

  ● deposit once

    expect(received).toBe(expected) // Object.is equality

    Expected: 100
    Received: 200

    > 1 | test('deposit once',()=>{expect(200).toBe(100)})
Time:        2.685 s
""",
        "deposit once: expect(received).toBe(expected) // Object.is equality Expected: 100 Received: 200",
    ),
    "Mocha": (
        """\
  0 passing (72ms)
  1 failing

  1) wallet
       deposit once:

      AssertionError [ERR_ASSERTION]: Expected values to be strictly equal:

200 !== 100

      + expected - actual

""",
        "deposit once: AssertionError [ERR_ASSERTION]: Expected values to be strictly equal: 200 !== 100",
    ),
    "Vitest": (
        """\
 FAIL  v.test.mjs > deposit once
AssertionError: expected 200 to be 100 // Object.is equality

- Expected
+ Received
      Tests  1 failed (1)
""",
        "deposit once: AssertionError: expected 200 to be 100 // Object.is equality",
    ),
    "go test": (
        """\
--- FAIL: TestDeposit (0.00s)
    w_test.go:3: balance is 200, want 100
FAIL
""",
        "TestDeposit: w_test.go:3: balance is 200, want 100",
    ),
    "go test -v": (
        """\
=== RUN   TestDeposit
    w_test.go:3: balance is 200, want 100
--- FAIL: TestDeposit (0.00s)
FAIL
""",
        "TestDeposit: w_test.go:3: balance is 200, want 100",
    ),
    "Maven": (
        """\
[ERROR] Failures:
[ERROR]   WalletTest.depositOnce:1 expected: <100> but was: <200>
[ERROR] Tests run: 1, Failures: 1, Errors: 0, Skipped: 0
""",
        "WalletTest.depositOnce:1: expected: <100> but was: <200>",
    ),
    "pytest": (
        """\
=========================== short test summary info ============================
FAILED test_p.py::test_deposit - assert 200 == 100
============================== 1 failed in 0.11s ===============================
""",
        "test_p.py::test_deposit: assert 200 == 100",
    ),
    "unittest": (
        """\
FAIL: test_deposit (test_u.W.test_deposit)
----------------------------------------------------------------------
Traceback (most recent call last):
  File "test_u.py", line 4, in test_deposit
    self.assertEqual(200, 100)
AssertionError: 200 != 100

----------------------------------------------------------------------
Ran 1 test in 0.001s

FAILED (failures=1)
""",
        "test_deposit: AssertionError: 200 != 100",
    ),
    "a traceback": (
        """\
Traceback (most recent call last):
  File "check.py", line 1, in <module>
AssertionError: 200
  a note
""",
        "AssertionError: 200",
    ),
}


@pytest.mark.parametrize("runner", EXCERPTS)
def test_the_failed_test_is_quoted_and_not_the_statistics(runner):
    output, line = EXCERPTS[runner]
    assert find_error_line(output) == line
    assert find_error_line(output.replace("\n", "\x1b[0m\r\n")) == line


def test_a_silent_command_has_no_line():
    assert find_error_line("\n  \n") is None
