"""A counter that lacks a fencing token, so a client that pauses past its lease repeats a number."""

from tenfold.experiment import Counter

model = Counter()


async def step(client, history):
    with history.record("add", key="invoices", value=1) as operation:
        async with client.lock.hold("invoices", ttl=2):
            last = await client.kv.get("last")
            operation.result = int(last.value) + 1 if last else 1
            await client.kv.put("last", str(operation.result))
