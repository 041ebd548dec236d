"""Read the hits of searches and scrolls."""


def ids(hits):
    return [int(hit["_id"]) for hit in hits]


async def scroll_through(world, **body):
    _, page = await world("POST", "/lines/_search", {"size": 2} | body, scroll="1m")
    hits = []
    while page["hits"]["hits"]:
        hits += page["hits"]["hits"]
        _, page = await world("POST", "/_search/scroll", {"scroll_id": page["_scroll_id"]})
    return ids(hits)
