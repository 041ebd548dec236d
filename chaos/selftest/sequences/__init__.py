"""Checks that every reply is one that the manual allows, with and without faults.

A *sequence* is a list of random operations, its *steps*, on a few objects that nobody else uses. Each reply is checked
against the service's specification, and so are the objects' contents after each fault. See Bornholt et al., "Using
Lightweight Formal Methods to Validate a Key-Value Storage Node in Amazon S3" (SOSP 2021). A table without a
specification also runs on a *twin*, which is one node without faults, and the replies of both *sides* must be equal.

table.py            a table of operations; each service has its own in `services/NAME/operations.py`
specified_table.py  a table with a specification
conformance.py      checks replies against a specification
leaders.py          measures the time with a leader, which bounds how late a timer may be
guarantee.py        the guarantees that sequences check
generator.py        draws the steps of a sequence
orders.py           counts the orders of operations, faults and retries
turns.py            limits how many sequences take a step at once
pacing.py           lets the sequences and the faults take turns
runner.py           runs sequences between the faults
sequence.py         runs one step, and records it
failed_writes.py    repeats failed writes after healing
lost_replies.py     loses replies, and repeats their requests later
replies.py          makes replies comparable, and compares them
call_log.py         records the calls of each step, with python_source.py
story.py            explains a sequence that differs
findings.py         turns the recorded steps into the results of guarantees

`experiment/sequences.py` starts the twin as a process, and `sim/workloads/sequences.py` in the simulator.
"""
