"""Compare the final data of a run with that of the clean runs, after Sieve (Sun et al., OSDI 2022).

A *dump* lists every record of every service. Two correct runs seldom leave equal dumps, because programs draw ids and
read the clock. So the clean runs are first compared with each other, and whatever varies among them is *masked*:

- A word of a key that some clean run lacks becomes `*`. Records with the same masked key form a *group*, which is
  compared as a multiset.
- A field whose value varies is compared with less *precision*, such as only by its type.

For example:

    clean run 1    order:3f9a = {"item": "nut", "at": 1767000001}
    clean run 2    order:c071 = {"item": "nut", "at": 1767000004}
    baseline       order:*    = {"item": "nut", "at": a current time}, once

A run that leaves two such orders has one record too many, whatever their ids are.

    masking.py       masks names, and flattens a record into fields
    expectation.py   learns what the clean runs agree on, for one group
    baseline.py      compares a run with that, through `counts.py` or `fields.py`
    difference.py    the result

This package states facts about each difference. The rules in `excuses/` decide which differences count.
"""

from tenfold.extensions.explorer.explore.comparison.baseline import Baseline
from tenfold.extensions.explorer.explore.comparison.difference import Change, Difference, Dump
from tenfold.extensions.explorer.explore.comparison.expectation import Variation

__all__ = ["Baseline", "Change", "Difference", "Dump", "Variation"]
