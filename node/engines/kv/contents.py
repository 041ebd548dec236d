"""Says which keys count as data. See `reset/contents.py`."""

from __future__ import annotations

from tenfold.cluster.access.keys import EDGE, RUNTIME_PREFIXES, SERVER_SETTINGS_PREFIXES, SYSTEM_PREFIXES
from tenfold.cluster.ports import ReadView
from tenfold.node.engines.kv.machine import scan_records


def find_data(machine: object, view: ReadView) -> str:
    """Describe the first key that is neither a service's own state nor a setting of a server."""
    for key, _ in scan_records(view):
        if key.startswith(RUNTIME_PREFIXES + SERVER_SETTINGS_PREFIXES):
            continue
        if key.startswith(EDGE):
            return "routes or other entries of the edge"
        return f"entries below {key.partition(b'/')[0].decode()}/" if key.startswith(SYSTEM_PREFIXES) else "keys"
    return ""
