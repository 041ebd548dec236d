"""`tenfold bench load`: the capacity of clusters for the user's own load, and their latency up to saturation.

A *step* offers one rate in an open loop, and measures it for one *window* after a warm-up. A *curve* is all steps on
one cluster. A *round* repeats a saturating step on every cluster in turn. A curve's *peak* is the median of what its
rounds served, and its *limit* is the resource that ran out. A *small* node is limited to a share of one core.

command.py        the command, with the workload's options in options.py
clusters.py       the clusters to measure, from their options
workload_file.py  the requests of a user's file; the built-in ones are in harness/drivers
generators.py     the processes that send the requests; generator_main.py is their program
utilization.py    how busy the processes, the host, the disks and the links are during a window
curve.py          the figures of steps, and the choice of the next rate
limits.py         which resource limited a curve
ramp.py           measures steps on one cluster
runner.py         prepares the clusters, and measures them in turns
capacity.py       compares the peaks with each other, with the ideal and with the user's target
spread.py         whether the workload lives in few shards, and what would spread it
advice.py         the command that would do better than a lower bound
costs.py          the CPU time of a request on a leader and on its followers
zones.py          each zone's latency, for each place of the leaders and with each zone down
results.py        the report as JSON and text; page.py and plot.py draw it
"""
