"""Journeys: small programs that use the client as the manual's examples do, and stay in their calls during faults.

A journey has data of its own, so it knows what each call must return. It keeps an iterator, a transfer, a lock or a
loader open until a *disruption* begins, and continues at that moment. A disruption is a fault of nodes, or a
*disconnection*, in which only the journey's client loses its connections.

catalog.py    the guarantees, and the journeys of each service
journey.py    what a journey can do, and the rules that apply to every call
calls.py      a call that can be shown as Python, and the violation that names it
ledger.py     compares what a consumer gets with what was written
runner.py     runs the journeys, and records their results
findings.py   turns those results into the results of guarantees

The journeys themselves are in `services/NAME/journeys.py`.
"""
