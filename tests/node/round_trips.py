"""Set the distance between simulated nodes."""

from itertools import permutations


def set_round_trip(world, hosts, round_trip_s):
    for source, target in permutations(hosts, 2):
        world.network.link(source, target).delay_s = lambda: round_trip_s / 2
