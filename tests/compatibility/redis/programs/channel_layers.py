"""channels_redis: both channel layers deliver to channels and groups, and the classic one keeps its messages."""

import asyncio
import os

from channels_redis.core import RedisChannelLayer
from channels_redis.pubsub import RedisPubSubChannelLayer
from redis.asyncio import Redis

HOSTS = [os.environ["REDIS_URL"]]
MESSAGE = {"type": "chat.message", "text": "hello"}


async def wait_for_subscribers(*names):
    """The Pub/Sub layer does not wait until Redis has confirmed a subscription."""
    async with Redis.from_url(HOSTS[0]) as redis:
        while not all(count for _, count in await redis.pubsub_numsub(*names)):
            pass


async def check_delivery(layer):
    channel = await layer.new_channel()
    await layer.group_add("room", channel)
    if isinstance(layer, RedisPubSubChannelLayer):
        await wait_for_subscribers(channel, "asgi__group__room")
    await layer.send(channel, MESSAGE)
    assert await layer.receive(channel) == MESSAGE
    await layer.group_send("room", MESSAGE)
    assert await layer.receive(channel) == MESSAGE
    await layer.group_discard("room", channel)


async def before(layer):
    await check_delivery(layer)
    await check_delivery(RedisPubSubChannelLayer(hosts=HOSTS))
    await layer.group_add("kept", "inbox")
    await layer.send("inbox", MESSAGE)
    await layer.close_pools()


async def after(layer):
    assert await layer.receive("inbox") == MESSAGE
    await layer.group_send("kept", MESSAGE | {"text": "again"})
    assert (await layer.receive("inbox"))["text"] == "again"
    await check_delivery(layer)
    await check_delivery(RedisPubSubChannelLayer(hosts=HOSTS))
    await layer.flush()
    assert await layer.connection(0).keys("asgi*") == []


classic_layer = RedisChannelLayer(hosts=HOSTS)
asyncio.run(before(classic_layer))
print("ready", flush=True)
input()
asyncio.run(after(classic_layer))
print("done")
