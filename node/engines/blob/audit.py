"""Counts the objects that have less redundancy than they should, and spreads their fragments if repair cannot.

The leader of a shard *audits* it: it reads the objects from its database, and asks the nodes for their files. An object
is *degraded* if one of its chunks survives fewer lost nodes or zones than the members permit, or if there are too few
members for its coding. Each version of an object counts, and so does each unfinished upload. An audit runs only after
something has changed, and is repeated while objects are degraded. Only `status` relies on it: commands ask afresh.

Repair brings a fragment only to the node on which it belongs, its *holder*. If that node cannot take it, the audit
stores it on a *stand-in*: a node that holds no fragment of that chunk. The file is misplaced there, and is removed like
any such file. Dynamo calls this hinted handoff (DeCandia et al., SOSP 2007).
"""

import asyncio
from collections import Counter
from collections.abc import Callable, Iterator
from typing import Any

from tenfold.client.blob.store import BlobStore
from tenfold.client.core.tasks import ClientClock
from tenfold.cluster.blobs.audits import condition_of
from tenfold.cluster.blobs.redundancy import (
    UNREADABLE_WITHOUT,
    UNRESTORABLE,
    Layout,
    ObjectName,
    Reference,
    explain_too_few_nodes,
    needed_chunks,
    redundancy_of,
)
from tenfold.cluster.ring.zones import failure_domain
from tenfold.node.engines.background import DUTY_CYCLE_MAX, local_sql, log_and_skip_errors
from tenfold.node.engines.blob.chunk_service import ChunkService
from tenfold.node.engines.blob.redundancy import configured_redundancy, target_layout
from tenfold.node.engines.blob.referenced import reference_pages
from tenfold.node.engines.blob.survey import Survey
from tenfold.node.engines.database.database import Execute
from tenfold.node.replication.replica import Replica
from tenfold.proto.gen.node_pb2 import BlobAudit, StatusReply

UNPROMPTED_EVERY_S = 3600.0
"""How often an audit runs although no node has reported a change."""
PAUSE_MAX_S = 15.0
"""Limits the pause after a slow audit, unless the audit itself took longer."""
STAND_IN_TIMEOUT_S = 60.0
NO_FILE = "-"
"""A question about this name returns only a node's condition."""


class Auditor:
    """Audits the shards of the replicas that `led_replicas` returns."""

    def __init__(
        self, blob: BlobStore, chunks: ChunkService, clock: ClientClock, led_replicas: Callable[[], list[Replica]]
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
        self._placement: object = None
        self._witnesses: dict[str, str] = {}
        """The condition of each node that has answered throughout the last audit."""
        self._not_before_s = 0.0
        self._repeat_at_s = 0.0
        """When to audit again although the conditions are the same."""

    def count_degraded(self) -> Counter[str]:
        """Return how many objects the last audit has found degraded, by reason, in the shards that this node leads."""
        return sum(
            (self._degraded_by_shard.get(replica.shard, Counter()) for replica in self._led_replicas()), Counter()
        )

    def report(self) -> StatusReply:
        """Return the counts, and the evidence from which a reader can tell whether they are outdated."""
        shards = self._degraded_by_shard if self._placement == self._stores.placement_inputs() else ()
        evidence = BlobAudit(shards=list(shards), witnesses=self._witnesses, condition=self._chunks.condition)
        return StatusReply(degraded_objects=dict(self.count_degraded()), blob_audit=evidence)

    async def audit(self) -> None:
        """Audit the shards if there is a reason to."""
        replicas = self._led_replicas()
        if not replicas or self._clock.monotonic() < self._not_before_s:
            return
        survey = Survey(self._stores)
        replies = await survey.ask_each(dict.fromkeys(self._stores.nodes(), (NO_FILE,)))
        self._write_failures = {node: reply.write_failure for node, reply in replies.items() if reply.write_failure}
        setbacks = {node: (reply.incarnation, reply.setbacks, reply.write_failure) for node, reply in replies.items()}
        placement = self._stores.placement_inputs()
        conditions = (placement, [replica.shard for replica in replicas], setbacks)
        started_s = self._clock.monotonic()
        if conditions == self._conditions and started_s < self._repeat_at_s:
            return
        previous = self.count_degraded()
        degraded_by_shard = {}
        for replica in replicas:
            degraded = await self._audit_shard(replica, survey)
            if replica.leading:  # Otherwise the audit has ended early.
                degraded_by_shard[replica.shard] = degraded
        self._degraded_by_shard = degraded_by_shard
        self._conditions = (placement, list(degraded_by_shard), setbacks)
        self._placement = placement
        self._witnesses = {
            node: condition_of(reply.incarnation, reply.setbacks)
            for node, reply in replies.items()
            if node not in survey.silent
        }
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
        last_counted: ObjectName | None = None  # The chunks of one object follow each other.
        for page in _pages_while_leading(replica):
            async for chunks in self._chunks.in_slices(needed_chunks(page)):
                present = await survey.locate([file for chunk in chunks for file in chunk.files])
                for name, files in chunks:
                    await self._chunks.turn()
                    reason = await self._audit_chunk({file: present[file] for file in files}, survey)
                    if reason and name != last_counted:
                        degraded[reason] += 1
                        last_counted = name
            await self._chunks.turn()
        return degraded

    async def _audit_chunk(self, layout: Layout, survey: Survey) -> str:
        """Return why a chunk has too little redundancy, or "" if it has enough. Use stand-ins where they help."""
        files = list(layout)
        target = target_layout(self._stores, files[0])
        if reason := self._explain_degradation(layout, target, survey):
            await self._fill_stand_ins(layout, target, survey)
        return reason or explain_too_few_nodes(files, len(self._stores.placement_inputs().fallback))

    def _explain_degradation(self, layout: Layout, target: Layout, survey: Survey) -> str:
        """Return why a chunk has less redundancy than the members could give it, or "" if it has not."""
        placement = self._stores.placement_inputs()
        redundancy = redundancy_of(layout, placement.zones)
        if redundancy.covers(configured_redundancy(next(iter(layout)), placement)):
            return ""
        lacking = sorted({node for name in target for node in target[name] if node not in layout[name]})
        if redundancy.nodes < 0:
            if survey.silent:
                return UNREADABLE_WITHOUT + ", ".join(sorted(survey.silent))
            return UNRESTORABLE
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


def _pages_while_leading(replica: Replica) -> Iterator[list[Reference]]:
    """Yield the pages of a shard's references until they end, or the replica no longer leads."""
    sql: Execute | None = None

    def execute(*arguments: Any) -> Any:
        assert sql is not None
        return sql(*arguments)

    pages = reference_pages(execute)
    # The replica may replace its connection between two pages.
    while replica.leading and not replica.closed and (sql := local_sql(replica)):
        if (page := next(pages, None)) is None:
            return
        yield page
