"""Counts the objects that have less redundancy than they should, and spreads their fragments if repair cannot.

The leader of a shard *audits* it: it reads the objects from its database, and asks the nodes for their files. An object
is *degraded* if one of its chunks survives fewer lost nodes or zones than the configuration permits. Each version of an
object counts. An audit runs only after something has changed, and is repeated while objects are degraded.

Repair brings a fragment only to the node on which it belongs, its *holder*. If that node cannot take it, the audit
stores it on a *stand-in*: a node that holds no fragment of that chunk. The file is misplaced there, and is removed like
any such file. Dynamo calls this hinted handoff (DeCandia et al., SOSP 2007).
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Callable, Iterator, Mapping
from contextlib import closing
from typing import NamedTuple

from tenfold.client.blob import Blob
from tenfold.client.blob.locations import files_of_body
from tenfold.client.core.tasks import ClientClock
from tenfold.cluster.blobs.redundancy import Layout, redundancy_of
from tenfold.cluster.formats.chunks import INLINE_BYTES_MAX, parse_fragment_name, unreadable_without
from tenfold.cluster.ring.zones import failure_domain
from tenfold.node.engines.background import DUTY_CYCLE_MAX, local_sql, log_and_skip_errors
from tenfold.node.engines.blob.chunk_service import NAMES_PER_SLICE, ChunkService
from tenfold.node.engines.blob.redundancy import configured_redundancy, target_layout
from tenfold.node.engines.blob.survey import Survey
from tenfold.node.engines.database.database import Execute
from tenfold.node.replication.replica import Replica
from tenfold.proto.gen.blob_pb2 import BlobBody, BlobObject

UNPROMPTED_EVERY_S = 3600.0
"""How often an audit runs although no node has reported a change."""
PAUSE_MAX_S = 15.0
"""Limits the pause after a slow audit, unless the audit itself took longer."""
STAND_IN_TIMEOUT_S = 60.0
NO_FILE = "-"
"""A question about this name returns only a node's condition."""


class VersionKey(NamedTuple):
    """The primary key of the table `object`."""

    bucket: str = ""
    key: bytes = b""
    age: int = 0


class Auditor:
    """Audits the shards of the replicas that `led_replicas` returns."""

    def __init__(
        self, blob: Blob, chunks: ChunkService, clock: ClientClock, led_replicas: Callable[[], list[Replica]]
    ) -> None:
        self._bodies = blob.bodies
        self._stores = blob.bodies.stores
        self._chunks = chunks
        self._clock = clock
        self._led_replicas = led_replicas
        self._degraded_by_shard: dict[int, Counter[str]] = {}
        self._write_failures: dict[str, str] = {}
        self._conditions: object = None
        """The placement, the led shards and the nodes' setbacks at the last audit."""
        self._not_before_s = 0.0
        self._repeat_at_s = 0.0
        """When to audit again although the conditions are the same."""

    def count_degraded(self) -> Counter[str]:
        """Return how many objects the last audit has found degraded, by reason, in the shards that this node leads."""
        return sum(
            (self._degraded_by_shard.get(replica.shard, Counter()) for replica in self._led_replicas()), Counter()
        )

    async def audit(self) -> None:
        """Audit the shards if there is a reason to."""
        replicas = self._led_replicas()
        if not replicas or self._clock.monotonic() < self._not_before_s:
            return
        survey = Survey(self._stores)
        replies = await survey.ask_each(dict.fromkeys(self._stores.nodes(), (NO_FILE,)))
        self._write_failures = {node: reply.write_failure for node, reply in replies.items() if reply.write_failure}
        setbacks = {node: (reply.incarnation, reply.setbacks, reply.write_failure) for node, reply in replies.items()}
        conditions = (self._stores.placement_inputs(), [replica.shard for replica in replicas], setbacks)
        started_s = self._clock.monotonic()
        if conditions == self._conditions and started_s < self._repeat_at_s:
            return
        previous = self.count_degraded()
        self._degraded_by_shard = {replica.shard: await self._audit_shard(replica, survey) for replica in replicas}
        self._conditions = conditions
        self._schedule_next(started_s, previous, survey)

    def _schedule_next(self, started_s: float, previous: Counter[str], survey: Survey) -> None:
        """Audit again soon while the counts change, rarely while a problem merely lasts, and otherwise hardly ever."""
        now_s = self._clock.monotonic()
        duration_s = now_s - started_s
        self._not_before_s = now_s + max(duration_s, min(duration_s / DUTY_CYCLE_MAX, PAUSE_MAX_S))
        degraded = self.count_degraded()
        if not degraded and not survey.silent:  # While a node is silent, each new object may lack a copy.
            self._repeat_at_s = now_s + UNPROMPTED_EVERY_S
        elif degraded == previous:
            self._repeat_at_s = now_s + duration_s / DUTY_CYCLE_MAX
        else:
            self._repeat_at_s = now_s

    async def _audit_shard(self, replica: Replica, survey: Survey) -> Counter[str]:
        degraded: Counter[str] = Counter()
        after = VersionKey()
        while replica.leading and not replica.closed and (sql := local_sql(replica)):
            page = read_versions(sql, after)
            if not page:
                break
            after = max(page)
            reasons: dict[VersionKey, str] = {}
            async for chunks in self._chunks.in_slices(_chunks_of(page)):
                targets = [(version, target_layout(self._stores, name)) for version, name in chunks]
                present = await survey.locate([name for _, target in targets for name in target])
                for version, target in targets:
                    await self._chunks.turn()
                    layout = {name: present[name] for name in target}
                    if reason := self._explain_degradation(layout, target, survey):
                        reasons.setdefault(version, reason)
                        await self._fill_stand_ins(layout, target, survey)
            degraded.update(reasons.values())
            await self._chunks.turn()
        return degraded

    def _explain_degradation(self, layout: Layout, target: Layout, survey: Survey) -> str:
        """Return why a chunk has too little redundancy, or "" if it has enough."""
        placement = self._stores.placement_inputs()
        redundancy = redundancy_of(layout, placement.zones)
        if redundancy.covers(configured_redundancy(next(iter(layout)), placement)):
            return ""
        lacking = sorted({node for name in target for node in target[name] if node not in layout[name]})
        if redundancy.nodes < 0:
            if survey.silent:
                return unreadable_without(survey.silent)
            return "too few intact files are left to restore the data"
        for node in lacking:
            if node in survey.silent:
                return f"{node} does not answer"
            if node in self._write_failures:
                return f"{node} cannot store files ({self._write_failures[node]})"
        return f"{lacking[0]} has yet to fetch its files" if lacking else "the placement uses too few nodes or zones"

    async def _fill_stand_ins(self, layout: Layout, target: Layout, survey: Survey) -> None:
        """Store each fragment that its holder cannot take on a stand-in, as far as there are spare nodes.

        A fragment that is only out of reach is not rebuilt, or every restart of a node would copy all of its files.
        """
        placement = self._stores.placement_inputs()
        if len(target) == 1 or redundancy_of(layout, placement.zones).nodes < 0:
            return
        holders = {name: node for name, nodes in target.items() for node in nodes}
        spares = [node for node in placement.eligible if node not in survey.silent and node not in holders.values()]
        for name, holder in list(holders.items()):
            is_refused = holder in self._write_failures and holder not in layout[name]
            is_waiting_elsewhere = holder in survey.silent and bool(layout[name])
            if not spares or not (is_refused or is_waiting_elsewhere):
                continue
            used = Counter(failure_domain(node, placement.zones) for file, node in holders.items() if file != name)
            ranks = {
                node: (
                    node in self._write_failures,
                    used[failure_domain(node, placement.zones)],
                    node not in layout[name],
                )
                for node in spares
            }
            stand_in = holders[name] = min(spares, key=ranks.__getitem__)
            spares.remove(stand_in)
            if stand_in not in layout[name]:
                with log_and_skip_errors("cannot store a fragment on a stand-in", file=name, stand_in=stand_in):
                    async with asyncio.timeout(STAND_IN_TIMEOUT_S):
                        await self._stores.for_node(stand_in).write_file(name, self._bodies.read_for_repair(name))


def read_versions(sql: Execute, after: VersionKey) -> dict[VersionKey, list[BlobBody]]:
    """Return a page of the versions that follow `after`, each with its bodies that are stored in files."""
    if not sql("SELECT 1 FROM sqlite_schema WHERE name='object'").fetchall():  # The shard is older than blobs.
        return {}
    page: dict[VersionKey, list[BlobBody]] = {}
    work = 0
    statement = "SELECT bucket, key, age, rest FROM object WHERE (bucket, key, age)>(?,?,?) ORDER BY bucket, key, age"
    with closing(sql(statement, after)) as rows:
        for bucket, key, age, rest in rows:
            bodies = BlobObject.FromString(rest).bodies
            page[VersionKey(bucket, key, age)] = [body for body in bodies if body.size > INLINE_BYTES_MAX]
            work += max(1, len(bodies))
            if work >= NAMES_PER_SLICE:
                break
    return page


def _chunks_of(page: Mapping[VersionKey, list[BlobBody]]) -> Iterator[tuple[VersionKey, str]]:
    """Yield the first file of each chunk, with its version."""
    for version, bodies in page.items():
        for body in bodies:
            for file in files_of_body(body):
                fragment = parse_fragment_name(file.name)
                if fragment is None or fragment.number == 0:
                    yield version, file.name
