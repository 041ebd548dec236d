"""Search through elasticsearch-py: the rate of bulk indexing, and the latency of a match query during writes.

The baseline is SQLite's FTS5 in this process, which indexes the same documents and answers queries without writes. Its
latency grows faster with the index than Tenfold's, so each round builds new indexes of the same size.
"""

import asyncio
import json
import random
import sqlite3
from collections.abc import Sequence
from contextlib import AsyncExitStack
from pathlib import Path
from string import ascii_lowercase
from time import perf_counter
from typing import Any

from tenfold.bench.harness.cluster import BenchCluster
from tenfold.bench.harness.load import Figures, LoadGenerator, Phase, ProcessUsage, log_figures, measure_window
from tenfold.bench.harness.peers.servers import describe_missing_package, enter_temporary_directory
from tenfold.bench.studies.compare.guards import Comparison, higher_is_better, lower_is_better
from tenfold.chaos.base.statistics import percentile
from tenfold.client.core.tasks import map_concurrently

DOCUMENTS = 20_000
IDLE_CORE_SHARE = 0.1
"""Nodes that use less of a core have finished indexing. Their heartbeats need a few percent."""
IDLE_POLL_S = 0.2
IDLE_WAIT_S_MAX = 10.0
BULK_SIZE = 1000
LOADERS = 4
SHARDS = 3
BACKGROUND_BULK_SIZE = 100
BACKGROUND_DOCUMENTS_PER_S = 500
"""The rate of writes while the queries are measured."""
VOCABULARY_SIZE = 20_000
WORD_LENGTHS = range(3, 10)
DOCUMENT_WORDS = 16
QUERY_WORDS = 2
WARMUP_QUERIES = 20
"""The first queries open the new index, and make followers refresh theirs."""
FTS5_QUERIES = 200
"""A fixed number, so that the baseline's p99 does not depend on how many queries Tenfold has answered."""
FIELDS = {"text": {"type": "text"}, "level": {"type": "keyword"}, "took": {"type": "long"}}


class TextGenerator:
    """Random text with Zipf-like frequencies: a few words are in most documents, and most words are in few."""

    def __init__(self) -> None:
        self._random = random.Random(6)
        lengths = [WORD_LENGTHS[rank % len(WORD_LENGTHS)] for rank in range(VOCABULARY_SIZE)]
        self._vocabulary = ["".join(self._random.choices(ascii_lowercase, k=length)) for length in lengths]

    def next_text(self, words: int) -> str:
        """Return `words` random words, whose ranks in the vocabulary are log-uniformly distributed."""
        ranks = [int(VOCABULARY_SIZE ** self._random.random()) - 1 for _ in range(words)]
        return " ".join(self._vocabulary[rank] for rank in ranks)

    def next_document(self) -> bytes:
        """Return a log entry as JSON."""
        document = {"text": self.next_text(DOCUMENT_WORDS), "level": "info", "took": self._random.randrange(1000)}
        return json.dumps(document).encode()


def _split_into_bulks(documents: Sequence[bytes]) -> list[Sequence[bytes]]:
    return [documents[start : start + BULK_SIZE] for start in range(0, len(documents), BULK_SIZE)]


class TenfoldIndex:
    """An index with three shards of three replicas, used through the cluster's Elasticsearch endpoint."""

    def __init__(self, url: str) -> None:
        from elasticsearch import AsyncElasticsearch  # An optional dependency.

        self._client = AsyncElasticsearch(url, request_timeout=60)

    async def create(self) -> None:
        settings = {"number_of_shards": SHARDS}
        await self._client.indices.create(index="bench", mappings={"properties": FIELDS}, settings=settings)

    async def refresh(self) -> None:
        await self._client.indices.refresh(index="bench")

    async def delete(self) -> None:
        await self._client.indices.delete(index="bench")

    async def close(self) -> None:
        await self._client.close()

    async def load(self, documents: Sequence[bytes]) -> None:
        """Index the documents with concurrent bulk requests."""
        await map_concurrently(self.write_bulk, _split_into_bulks(documents), LOADERS)

    async def write_bulk(self, documents: Sequence[bytes]) -> int:
        """Index the documents with one request and return their number."""
        lines: list[Any] = []  # The library accepts encoded lines, but its annotations allow only mappings.
        for document in documents:
            lines += (b'{"index":{}}', document)
        response = await self._client.bulk(index="bench", operations=lines)
        assert not response["errors"], "a document was refused"
        return len(documents)

    async def match(self, text: str) -> int:
        """Search for any of the words in `text`. Return 1, the number of operations, for the load generator."""
        response = await self._client.search(index="bench", query={"match": {"text": text}})
        assert not response["_shards"]["failed"], response["_shards"]
        return 1


class Fts5Index:
    """The same index as an SQLite FTS5 table in this process. Each bulk is a synced transaction."""

    def __init__(self, directory: Path) -> None:
        self._connection = sqlite3.connect(directory / "fts5", isolation_level=None)
        self._connection.execute("PRAGMA journal_mode=WAL")
        self._connection.execute("PRAGMA synchronous=FULL")
        self._connection.execute("CREATE VIRTUAL TABLE line USING fts5(text, source UNINDEXED)")

    def close(self) -> None:
        self._connection.close()

    def load(self, documents: Sequence[bytes]) -> None:
        """Index the documents, with one transaction for each bulk."""
        for bulk in _split_into_bulks(documents):
            self._connection.execute("BEGIN")
            for document in bulk:
                self._connection.execute("INSERT INTO line VALUES(?,?)", (json.loads(document)["text"], document))
            self._connection.execute("COMMIT")

    def match(self, text: str) -> None:
        """Fetch the ten best matches for any of the words in `text`."""
        query = "SELECT source, rank FROM line WHERE line MATCH ? ORDER BY rank LIMIT 10"
        self._connection.execute(query, (text.replace(" ", " OR "),)).fetchall()


async def compare_with_fts5(rounds: int, seconds: float) -> list[Comparison]:
    """In each round, index `DOCUMENTS` documents and search them for `seconds`. It needs elasticsearch-py."""
    skip_reason = describe_missing_package("elasticsearch", extra="examples")
    results: list[Figures] = []
    if not skip_reason:
        texts = TextGenerator()
        async with AsyncExitStack() as stack:
            cluster = await stack.enter_async_context(BenchCluster(nodes=3, replicas=3))
            index = TenfoldIndex(cluster.local.env()["ELASTICSEARCH_URL"])
            stack.push_async_callback(index.close)
            for number in range(1, rounds + 1):
                results.append(await _measure_new_indexes(index, cluster.usage(), texts, seconds))
                log_figures(f"round {number}", results[-1], ",.1f")
    load_name = "search, documents loaded in bulk"
    match_name = "search, a match under load (p99)"
    load = higher_is_better(
        f"{load_name}, against FTS5",
        "load",
        "fts5_load",
        results,
        skip_reason,
        label="Search: documents indexed a second ÷ those of SQLite's FTS5 in the caller's process",
    )
    match = lower_is_better(
        f"{match_name}, against FTS5",
        "match_p99_ms",
        "fts5_p99_ms",
        results,
        skip_reason,
        label="Search: p99 latency of a query while 500 documents a second are indexed ÷ that of an idle FTS5",
    )
    return [
        load.with_absolute(load_name, "a second", "load", label="Search: documents indexed, in bulk requests of 1,000"),
        match.with_absolute(
            match_name,
            "ms",
            "match_p99_ms",
            label="Search: p99 latency of a query for two words, while 500 documents a second are indexed",
        ),
    ]


async def _measure_new_indexes(
    index: TenfoldIndex, usage: ProcessUsage, texts: TextGenerator, seconds: float
) -> Figures:
    """Run one round: create both indexes, fill them, search them, and delete them."""
    documents = [texts.next_document() for _ in range(DOCUMENTS)]
    async with AsyncExitStack() as stack:
        fts5 = Fts5Index(enter_temporary_directory(stack))
        stack.callback(fts5.close)
        await index.create()
        figures = await _measure_indexing(index, fts5, usage, documents)
        figures |= await _measure_queries(index, fts5, usage, texts, documents, seconds)
        await index.delete()
    return figures


async def _measure_indexing(
    index: TenfoldIndex, fts5: Fts5Index, usage: ProcessUsage, documents: list[bytes]
) -> Figures:
    """Load the documents into both indexes and return the documents per second and Tenfold's CPU costs."""
    phase = Phase(operations=len(documents))
    phase.start_timers(usage)
    await index.load(documents)
    phase.stop_timers(usage)
    # A bulk is acknowledged before it is indexed. That backlog would delay FTS5 and the first queries.
    await index.refresh()
    await _wait_until_idle(usage)
    started = perf_counter()
    fts5.load(documents)
    fts5_s = perf_counter() - started
    return {
        "load": phase.per_second,
        "load_nodes_cpu_us": phase.nodes_cpu_us,
        "load_client_cpu_us": phase.client_cpu_us,
        "fts5_load": len(documents) / fts5_s,
    }


async def _wait_until_idle(usage: ProcessUsage) -> None:
    """Wait until the nodes hardly use the CPU, but for at most `IDLE_WAIT_S_MAX`."""
    gives_up_at = perf_counter() + IDLE_WAIT_S_MAX
    while perf_counter() < gives_up_at:
        cpu_before_s = usage.cpu_seconds()
        await asyncio.sleep(IDLE_POLL_S)
        if usage.cpu_seconds() - cpu_before_s < IDLE_CORE_SHARE * IDLE_POLL_S:
            return


async def _measure_queries(
    index: TenfoldIndex,
    fts5: Fts5Index,
    usage: ProcessUsage,
    texts: TextGenerator,
    documents: list[bytes],
    seconds: float,
) -> Figures:
    """Return the query latencies of both indexes.

    While Tenfold is queried, it indexes some of `documents` again at a fixed rate. FTS5 is queried without writes.
    If one of those writes fails, its exception is raised after the queries.
    """
    for _ in range(WARMUP_QUERIES):
        await index.match(texts.next_text(QUERY_WORDS))
    bulk = documents[:BACKGROUND_BULK_SIZE]
    bulks_per_s = BACKGROUND_DOCUMENTS_PER_S / BACKGROUND_BULK_SIZE
    writer = LoadGenerator(lambda: index.write_bulk(bulk), callers=1, usage=usage, rate_per_s=bulks_per_s)
    await writer.start_phase("writes")
    try:
        phase = await measure_window(lambda: index.match(texts.next_text(QUERY_WORDS)), 1, usage, seconds)
    finally:
        await writer.stop()
    fts5_latencies: list[float] = []
    for _ in range(FTS5_QUERIES):
        text = texts.next_text(QUERY_WORDS)
        started = perf_counter()
        fts5.match(text)
        fts5_latencies.append(perf_counter() - started)
    return {
        "matches": phase.operations,
        "match_p50_ms": phase.latency_ms(0.5),
        "match_p99_ms": phase.latency_ms(0.99),
        "fts5_p50_ms": percentile(fts5_latencies, 0.5) * 1000,
        "fts5_p99_ms": percentile(fts5_latencies, 0.99) * 1000,
    }


COMPARISONS = {"search": compare_with_fts5}
