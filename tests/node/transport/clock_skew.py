"""Sets the clocks of a world's nodes apart from the host's."""

from tenfold.node.engines.blob.object_lock import DAY_MS

SKEW_MS = 2 * DAY_MS


async def set_skew(world, names, skew_ms):
    for name in names:
        world.processes[name].clock.wall_offset_ms = skew_ms
    await world.advance_time(1)
