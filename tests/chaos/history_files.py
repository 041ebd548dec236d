"""A small recorded history for the tests of `chaos check`."""

import itertools

from tenfold.chaos.selftest.history import Recorder, make_header


def write_history(path, final, version, final_type="ok"):
    """Two acknowledged writes, one kill, and what was read after healing, a millisecond apart."""
    with Recorder(path, make_header(9, {}, {}), itertools.count(step=1_000_000).__next__) as recorder:
        for number in (1, 2):
            recorder.record(1, "invoke", "put", key="k", value=f"v{number}", shard=1)
            recorder.record(1, "ok", "put", key="k", version=number, shard=1)
        recorder.record_fault("ok", "kill", node="n1")
        recorder.record(2, "invoke", "get", key="k", shard=1, final=True)
        response = {"value": final, "version": version} if final_type == "ok" else {}
        recorder.record(2, final_type, "get", key="k", shard=1, final=True, **response)
