"""`tenfold bench replication`: what replicas, slow links, slow disks and failed followers cost each service.

The module `command` parses the options, `plan` turns them into cases, and `runner` measures those on real clusters.
The modules `findings`, `page` and `report` turn the results into the report.

A case is one load on one cluster setup, such as puts from 64 callers to three replicas. It is measured once per round.
A point is a case with its figures over all rounds, and the report's `points` lists them all. The cells are the points
of the grid, which is the table of key operations by replication factor and number of callers.
"""
