"""Races between the HTTP requests of a web application. See extensions/explorer/README.md.

A *pair* is two HTTP requests, A and B. In a race, one is held at a store request while the other runs. The *outcome* is
their statuses and their *effects* on the data. It must equal that of a *serial order*, which sends them one after the
other.

    stage        modules
    planning     planner
    running      examiner, branching, pair_judge    Start reading at examiner.py.
    judging      verdict, serial, effects, logs
    explaining   explanation, decisions, race, remedies
    reporting    finding, statements
"""
