"""The drivers of Tenfold's services, which send the benchmarks' requests.

A *workload* sends random reads and writes of one service, for measurements of speed. A *dataset* adds, removes and
verifies numbered records, for measurements of a cluster that grows. `peers` has the drivers of the other systems.
"""
