"""The rules that keep a failure or a difference from being a finding.

A correct program does not end every run in the same way. It may report an injected error and exit, or leave a second
copy of a message in a queue that may deliver twice anyway. An *excuse* says that one such thing is no bug, and what was
observed that shows it. Reports list every excuse, so that a user can disagree.

    definition.py     what a rule consists of, and how to define one
    allowed.py        data that differs as a service, a library or chance allows
    intended.py       data that differs because the program seems to have chosen another outcome
    skipped_ids.py, issued_numbers.py   the evidence for two of those rules
    failures.py       a command or a check that failed
    repeats.py        a failure that further runs have explained

`judge.py` applies most of them. The rules for failed tests are in `pytest_explore/excuses.py`, and
extensions/explorer/README.md shows how to add one.
"""
