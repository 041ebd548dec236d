"""How many failures a chunk survives where its files are, and how many it should survive.

A *layout* maps each file of one chunk to the nodes that have it. A replicated chunk has one file, and survives while
any node has that. A chunk with the code k+m survives while k different fragments exist.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Mapping
from itertools import accumulate, combinations
from typing import NamedTuple

from tenfold.client.blob.chunk_stores import ChunkStores, PlacementInputs
from tenfold.cluster.formats.chunks import files_of_same_chunk, files_required, parse_fragment_name, place_fragments
from tenfold.cluster.ring.zones import failure_domain

Layout = Mapping[str, Collection[str]]


class Redundancy(NamedTuple):
    """How many nodes, or how many zones, can be lost in the worst case. Both are -1 for an unreadable chunk."""

    nodes: int
    zones: int

    def covers(self, other: Redundancy) -> bool:
        return self.nodes >= other.nodes and self.zones >= other.zones


def redundancy_of(layout: Layout, zones: Mapping[str, str]) -> Redundancy:
    """Return the redundancy of a layout. A node without a zone is a zone of its own."""
    required = files_required(next(iter(layout)))
    on_nodes = [set(nodes) for nodes in layout.values() if nodes]
    in_zones = [{failure_domain(node, zones) for node in nodes} for nodes in on_nodes]
    return Redundancy(_fewest_fatal_losses(on_nodes, required) - 1, _fewest_fatal_losses(in_zones, required) - 1)


def _fewest_fatal_losses(places_by_file: list[set[str]], required: int) -> int:
    """Return how many places must be lost so that fewer than `required` files remain."""
    fatal_files = len(places_by_file) - required + 1
    if fatal_files <= 0:
        return 0
    if all(len(places) == 1 for places in places_by_file):  # The usual case needs no search: the fullest go first.
        sizes = sorted(Counter(place for (place,) in places_by_file).values(), reverse=True)
        return next(count for count, lost in enumerate(accumulate(sizes), 1) if lost >= fatal_files)
    return min(len(set().union(*files)) for files in combinations(places_by_file, fatal_files))


def target_layout(stores: ChunkStores, name: str) -> Layout:
    """Return where the placement wants the files of the chunk to which the file `name` belongs."""
    return {file: stores.holders(file) for file in files_of_same_chunk(name)}


def configured_redundancy(name: str, placement: PlacementInputs) -> Redundancy:
    """Return the redundancy that a file's chunk can have if all members are up, except those that are leaving."""
    nodes = tuple(placement.fallback)
    domains = tuple(failure_domain(node, placement.zones) for node in nodes)
    fragment = parse_fragment_name(name)
    if fragment is None:
        return Redundancy(min(placement.replicas, len(nodes)) - 1, min(placement.replicas, len(set(domains))) - 1)
    files = files_of_same_chunk(name)
    holders = place_fragments(fragment.chunk, len(files), nodes, domains)
    return redundancy_of({file: [node] for file, node in zip(files, holders, strict=True)}, placement.zones)
