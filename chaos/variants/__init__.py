"""Compares experiments that differ in their settings, for `chaos run`, `sim run` and `bench diff`.

A *variant* is one set of settings, with the runs that were made of it. The first variant is the *baseline*, with which
each other one is compared.

figures.py   the figures of one run, from its history
runs.py      a run's settings, figures and charts, also of a run that was kept
results.py   the variants side by side, and their JSON
report.py    the table for the terminal, the Markdown file and the page
"""
