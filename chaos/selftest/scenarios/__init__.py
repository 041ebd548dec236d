"""Scenarios: small programs that have data of their own, and therefore know what each reply must be.

A `Scenario` is a guarantee, a function and a trigger. It runs on a `Stage`, which is real processes or the simulator.

A *probe* is a short scenario, and one execution of it is a *trial*. It prepares its data, waits for a staged failover
(`nemesis/failover.py`), and then checks that data. A background probe stages nothing. It repeats under whatever faults
there are, and succeeds only once it has seen work that no request starts, such as retention. The probe of a *moment*
waits for a rarer situation than a failover, such as slow syncs on a majority of the nodes.

A *journey* lasts for the whole run, and uses the client as the manual's examples do. It keeps an iterator, a transfer,
a lock or a loader open until a *disruption* begins, and continues at that moment. A disruption is a fault of nodes, or
a *disconnection*, in which only the journey's client loses its connections.

scenario.py, stage.py  the definitions
runner.py              executes every scenario, and records its result
findings.py            turns those results into the results of guarantees
trial.py, steps.py     what a probe can do, and the steps that several services share
failovers.py           chooses the probes for each staged failover
recorded_calls.py      records the calls of a trial
journey.py, call.py    what a journey can do, and the rules that apply to every call
ledger.py              compares what a journey's consumer gets with what was written
disconnections.py      disrupts a journey, and finds its stuck calls

The scenarios themselves are in `services/NAME`.
"""
