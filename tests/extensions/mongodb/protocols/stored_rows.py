"""Count the rows behind collections, and run their maintenance."""

from tenfold.proto.gen.mongodb_pb2 import MongoOp


def count_rows(world, table):
    async def count():
        shards = world.shards.worlds.values()
        return sum(
            shard.follower.reader(shard.follower_view).sql(f"SELECT count(*) FROM {table}").get for shard in shards
        )

    return world.call(count())


def maintain(world):
    for shard in world.shards.worlds:
        while world.call(world.router.run("", MongoOp(kind=MongoOp.MAINTAIN), shard)).unfinished:
            pass
