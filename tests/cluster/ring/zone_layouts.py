"""Layouts of nodes in zones, and whether a set of nodes survives the loss of any zone."""

from itertools import product

LAYOUTS = ["a" * a + "b" * b + "c" * c for a, b, c in product((1, 2, 3, 5), (1, 2, 3), (1, 2))]


def named(layout):
    return {f"n{number}": zone for number, zone in enumerate(layout, 1)}


def survives_any_zone(voters, zones):
    return all(2 * sum(zones[node] != lost for node in voters) > len(voters) for lost in zones.values())
