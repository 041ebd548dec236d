"""Where the placement wants the files of a chunk, and how many failures the chunk can survive there.

cluster/blobs/redundancy.py defines layouts and their redundancy.
"""

from __future__ import annotations

from tenfold.client.blob.chunk_stores import ChunkStores, PlacementInputs
from tenfold.cluster.blobs.redundancy import Layout, Redundancy, redundancy_of
from tenfold.cluster.formats.chunks import files_of_same_chunk, parse_fragment_name, place_fragments
from tenfold.cluster.ring.zones import failure_domain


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
