"""Lock commands with defaults, for tests on a `ShardWorld`."""

from tenfold.proto.gen.lock_pb2 import LockAcquire, LockRelease


def acquire_request(lease, name="a", **fields):
    defaults = {"attempt": 1, "owner": f"w{lease}", "ttl_ms": 1000, "wait_ms": 5000, "new_lease": True}
    return LockAcquire(name=name, lease=lease, **{**defaults, **fields})


def acquire(shard, lease, name="a", **fields):
    return shard.locked(acquire=acquire_request(lease, name, **fields))


def release(shard, lease, name="a", **fields):
    return shard.locked(release=LockRelease(name=name, lease=lease, **{"attempt": 1, **fields}))
