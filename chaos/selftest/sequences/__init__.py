"""Checks fault transparency: a client that retries cannot tell from the data that a fault happened.

A *sequence* is a list of random operations, its *steps*, on a few objects that nobody else uses. Each step runs on two
*sides*: the cluster under faults, and its *twin*, which is one node without faults. Their replies must be equal, and so
must the objects' contents after each fault. The twin takes the place of the reference models in Bornholt et al., "Using
Lightweight Formal Methods to Validate a Key-Value Storage Node in Amazon S3" (SOSP 2021).

table.py            a table of operations; each service has its own in `services/NAME/operations.py`
aws.py              what the tables of S3 and SQS share
guarantee.py        the guarantee that sequences check
generator.py        draws the steps of a sequence
orders.py           counts the orders of operations, faults and retries
turns.py            limits how many sequences take a step at once
pacing.py           lets the sequences and the faults take turns
runner.py           runs sequences between the faults
sequence.py         runs one step on both sides, and records it
failed_writes.py    repeats failed writes after healing
lost_replies.py     loses replies, and repeats their requests later
replies.py          makes replies comparable, and compares them
call_log.py         records the calls of each step, with python_source.py
story.py            explains a sequence that differs
findings.py         turns the recorded steps into the results of guarantees

`experiment/sequences.py` starts the twin as a process, and `sim/workloads/sequences.py` in the simulator.
"""
