"""Probes: short scenarios that bring the occasion of one guarantee about on purpose.

A probe has data of its own, so it knows what each reply must be. It prepares that data, waits for a staged failover
(`nemesis/failover.py`), and then checks it. One execution of a probe is a trial, whose calls and result are recorded.

A background probe checks work that no request starts, such as retention. It repeats throughout a run, under whatever
faults there are, and a trial succeeds only once it has seen that work done.

trial.py       the definition of a probe, and what it can do during a trial
scenarios.py   the steps that the probes of several services share
runner.py      starts a trial of every probe for each staged failover
calls.py       records the calls of a trial
findings.py    turns the recorded outcomes into the results of guarantees

Each service lists its probes in `services/SERVICE/probes.py`, and those of the background in `background.py`.
"""
