"""`tenfold bench quorums`: a simulated laboratory that compares leaderless quorums with Tenfold's Raft.

`leaderless` is the store that exists only here, and `stores` gives it and Raft one interface. `scenarios` has the
faults and the load, `anomalies` checks the histories, and `results` and `page` make the report. They are imported
inside the command, because they load the simulator.
"""
