"""The parts of `tenfold bench compare`, one module per service. Each part returns its comparisons in a fixed order.

A comparison has a figure of Tenfold and one of a baseline for each round. A `compare_` function takes `rounds`, the
number of times that the systems alternate, and `seconds`, the length of one measurement.
"""
