"""`tenfold bench load`: latency against throughput for the user's own load, up to saturation and beyond.

A *step* offers one rate in an open loop, and measures it for one *window* after a warm-up. A *curve* is all steps on
one cluster. Its *peak* is the highest rate that was served, and its *limit* is the resource that ran out.

command.py        the command, with the workload's options in options.py
workloads.py      the requests of each service, and distributions.py the choice of their keys
workload_file.py  the requests of a user's file
generators.py     the processes that send the requests; generator_main.py is their program
utilization.py    how busy the processes, the host, the disks and the links are during a window
curve.py          the figures of steps, and the choice of the next rate
limits.py         which resource limited a curve
runner.py         measures a curve on a cluster
zones.py          each zone's latency, for each place of the leaders and with each zone down
results.py        the report as JSON and text; page.py and plot.py draw it
"""
