"""Follow one run of a program request by request, and inject faults at exact points.

Each request of the program stops at a *gate* in the node or proxy that received it, until we decide what happens to it:

    program --> gate --> service
                 | ^
      events     v |     decisions
               driver <--> scheduler --> trace

Read `plan.py` for what can be injected, `trace.py` for what is recorded, and then `scheduler.py`.
extensions/explorer/README.md walks through a run.
"""
