"""Compares the fingerprints (node/services/fingerprint.py) that the replicas of a shard took at one applied index."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from itertools import combinations

from tenfold.chaos.base.report.markup import format_count, shorten
from tenfold.proto.gen.explain_pb2 import StateFingerprint

KEY_CHARACTERS_MAX = 80
KV_DATA_PREFIX = b"d"
"""It precedes a user's key in the state; see node/engines/kv/machine.py."""
BOOKKEEPING = (b"feed/", b"fence/", b"session/")
"""These parts of a state record the commands of all services, so a difference elsewhere says more."""


def find_disagreements(shard: int, index: int, fingerprints: Mapping[str, StateFingerprint]) -> Iterator[str]:
    """Describe the first two nodes whose states differ, and each node whose state breaks an invariant."""
    place = f"shard {shard} at index {index}"
    for (node, fingerprint), (other_node, other) in combinations(sorted(fingerprints.items()), 2):
        if fingerprint.keys != other.keys or fingerprint.value_hashes != other.value_hashes:
            difference = _describe_difference(node, _hashes_by_key(fingerprint), other_node, _hashes_by_key(other))
            yield f"{node} and {other_node} differ in {place}: {difference}"
            break
    for node, fingerprint in sorted(fingerprints.items()):
        if fingerprint.broken_invariant:
            yield f"{node} breaks an invariant in {place}: {fingerprint.broken_invariant}"


def _hashes_by_key(fingerprint: StateFingerprint) -> dict[bytes, int]:
    return dict(zip(fingerprint.keys, fingerprint.value_hashes, strict=True))


def _describe_difference(node: str, hashes: dict[bytes, int], other_node: str, other_hashes: dict[bytes, int]) -> str:
    differing = {key for key, _ in hashes.items() ^ other_hashes.items()}
    first = min(differing, key=lambda key: (key.startswith(BOOKKEEPING), key))
    service, _, key = first.partition(b"/")
    if service == b"kv":
        key = key.removeprefix(KV_DATA_PREFIX)
    if first in hashes and first in other_hashes:
        problem = "has different values"
    else:
        problem = f"is missing on {other_node if first in hashes else node}"
    shown_key = shorten(repr(key).removeprefix("b"), KEY_CHARACTERS_MAX)
    total = format_count(len(differing), "differing key")
    return f"in the service {service.decode(errors='replace')}, the key {shown_key} {problem} ({total})"
