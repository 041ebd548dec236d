"""The databases of the search service, without a log or a network."""

import json

from tenfold.extensions.search.engine.shard_index import ShardIndex
from tenfold.proto.gen.search_pb2 import SearchOp, SearchOps, SearchOutcomes
from tests.node.engines.database.store_world import StoreWorld

PROPERTIES = {
    "text": {"type": "text", "fields": {"word": {"type": "keyword"}}},
    "n": {"type": "long"},
    "flag": {"type": "boolean"},
}


class SearchStoreWorld(StoreWorld):
    """A shard with one index, and a ShardIndex that the test updates explicitly."""

    def __init__(self, folder):
        super().__init__("search")
        body = {"shards": 1, "refresh_s": 1, "dynamic": "true", "properties": PROPERTIES}
        created = self.do(SearchOp(kind=SearchOp.MAKE, name="i", index=1, source=json.dumps(body).encode()))
        self.body = json.loads(created.source)
        self.number = self.body["number"]
        self.do(SearchOp(kind=SearchOp.LEARN, index=self.number, mapping=1, source=created.source))
        self.shard_index = ShardIndex(folder / "i", self.body)
        self.read_seq = 0

    def do(self, op):
        result = self.run(SearchOps(ops=[op]))
        assert not result.code, result.message
        return SearchOutcomes.FromString(result.results[0]).ops[0]

    def put(self, id, kind=SearchOp.INDEX, **document):
        return self.do(SearchOp(kind=kind, index=self.number, mapping=1, id=id, source=json.dumps(document).encode()))

    def update_index(self):
        """Add the current rows to the index and commit it."""
        store = self.follower.reader(self.follower_view).stores["search"]
        while rows := store.rows_after(self.read_seq, 3, 1 << 20):
            self.shard_index.add(rows)
            self.read_seq = rows[-1][0]
        self.shard_index.commit(self.read_seq)

    def ids(self, query=None, **options):
        matches = self.shard_index.search({"query": query, "size": 100} | options)
        return [hit["_id"] for hit in matches["hits"]]

    def pages(self, order):
        """Page through all documents two at a time. Return their IDs as numbers, and the count of `n` values."""
        matches = []
        options = {"aggs": {"all": {"value_count": {"field": "n"}}}}
        while hits := (result := self.shard_index.search({"size": 2, "sort": order} | options))["hits"]:
            matches += [int(hit["_id"]) for hit in hits]
            options["after"] = [hits[-1]["sort"], hits[-1]["born"]]
        return matches, result["aggs"]["all"]["value"]
