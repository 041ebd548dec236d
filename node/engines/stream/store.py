"""Consumer groups of the Python client: which member owns each partition, and the state that it keeps for it.

An owner keeps two kinds of state for a partition. The *checkpoint* is one opaque value that is handed to the next
owner. *Rows* are named values, such as the windows of an aggregation. A row that holds a result can be marked as
*undelivered* (`news`), until a client has read it and acknowledged that. The *stream machine* is the shard's state
machine for topics and Kafka's offsets (machine.py). The *commit number*, `call.database.commit`, rises with each
commit of the shard's database.

Invariants:

- A partition has at most one owner, and each new owner gets a higher epoch, which acts as a fencing token.
- A member's state and the offset that Kafka clients see are committed in the same log entry.
- Once a partition has a new owner, commits of the previous owner have no effect.
- A group never has live sessions of both the Python client and Kafka's consumers (see kafka_sessions.py).

Each public method of `Store` handles the GroupOp or GroupQuery kind of the same name (proto/stream_group.proto).
In particular, `beat` is a member's heartbeat, and `given` acknowledges the delivery of rows. In the messages and
tables, a `part` is a partition, its `holder` is its owner, and `about` is its checkpoint.
"""

from functools import partial
from types import MappingProxyType

import apsw

from tenfold.cluster.errors import Code, TenfoldError, invalid
from tenfold.cluster.formats.record_batches import pack, partition_name, summarise, validate_topic_name
from tenfold.node.engines.database.base import BaseStore, CallContext
from tenfold.node.engines.database.batched_migrations import BatchedMigration
from tenfold.node.engines.database.discards import record_discard
from tenfold.node.engines.stream.delivery import choose_partition, find_delivery_violation
from tenfold.node.engines.stream.roster import Roster, Rosters
from tenfold.proto.gen.stream_group_pb2 import (
    GroupAnswer,
    GroupOp,
    GroupPart,
    GroupQuery,
    GroupResult,
    GroupRow,
    GroupTopic,
)
from tenfold.proto.gen.stream_pb2 import StreamCommand, StreamOp
from tenfold.proto.gen.txn_pb2 import TxnOp

GROUP_NAME_BYTES_MAX = 249
DELETE_STEP_ROWS = 1000
# The size of a page of rows. A page may exceed these limits to include all rows of its last name.
PAGE_ROWS = 1000
PAGE_BYTES = 1 << 18
AFTER_ALL_NAMES = b"\xff" * 4097
"""A row's name has at most 4096 bytes, so this sorts after all of them."""
NO_OFFSET = -1
"""Committing this deletes a group's offset."""
KAFKA_SESSION = "topic=''"
"""Selects the row of `stream_member` that all Kafka members of a group share."""
NATIVE_SESSION = "topic>''"

ROWS_BY_PARTITION = BatchedMigration(
    name="stream.partition_row",
    script="""
    CREATE TABLE stream_partition_row(grp BLOB, name BLOB, topic TEXT, partition INTEGER,
        PRIMARY KEY(grp, topic, partition, name)) WITHOUT ROWID;
    CREATE TRIGGER stream_partition_row_insert AFTER INSERT ON stream_row BEGIN
        INSERT INTO stream_partition_row VALUES(new.grp, new.name, new.topic, new.partition) ON CONFLICT DO NOTHING;
    END;
    CREATE TRIGGER stream_partition_row_delete AFTER DELETE ON stream_row BEGIN
        DELETE FROM stream_partition_row
        WHERE grp=old.grp AND topic=old.topic AND partition=old.partition AND name=old.name;
    END""",
    select_keys="""SELECT grp, name, topic, partition FROM stream_row WHERE (grp, name, topic, partition)>(?, ?, ?, ?)
                   ORDER BY grp, name, topic, partition""",
    before_first_key=(b"", b"", "", -1),
    backfill="INSERT OR IGNORE INTO stream_partition_row VALUES(?,?,?,?)",
)
"""An index, so that a partition's new owner reads its rows without skipping those of all other partitions."""

SELECT_PARTITION_ROWS = """
    SELECT name, topic, partition, value, number, news
    FROM stream_partition_row CROSS JOIN stream_row USING (grp, name, topic, partition)
    WHERE grp=:grp AND topic=:topic AND partition=:partition AND name>=:first AND name<:last
    ORDER BY name"""
SELECT_ROWS = """
    SELECT name, topic, partition, value, number, news FROM stream_row
    WHERE grp=:grp AND name>=:first AND name<:last AND (:topic='' OR (topic=:topic AND partition=:partition))
    ORDER BY name"""
SELECT_UNDELIVERED_ROWS = """
    SELECT name, topic, partition, value, number, news FROM stream_row
    WHERE grp=:grp AND name IN (
        SELECT DISTINCT name FROM stream_row
        WHERE grp=:grp AND name>=:first AND name<:last AND news ORDER BY name LIMIT :limit)
    ORDER BY name"""


class Store(BaseStore[GroupOp, GroupQuery]):
    """The groups of one shard. The key of a call is the name of the group.

    `stream_member` holds the sessions, `stream_part` the ownership of partitions, and `stream_row` the state that
    owners store, such as windows. A row's `number` is the commit that wrote it, and `news` marks it as undelivered.
    """

    service_name = "stream"
    # SQLite stores this text in the replicated pages, so it stays the same, byte for byte, across releases.
    schema = """
        CREATE TABLE stream_member(grp BLOB, topic TEXT, id TEXT, until INTEGER, \
PRIMARY KEY(grp, topic, id)) WITHOUT ROWID;
        CREATE TABLE stream_part(grp BLOB, topic TEXT, partition INTEGER, holder TEXT, epoch INTEGER, about BLOB,
            PRIMARY KEY(grp, topic, partition)) WITHOUT ROWID;
        CREATE TABLE stream_row(grp BLOB, name BLOB, topic TEXT, partition INTEGER, value BLOB, \
number INTEGER, news INTEGER,
            PRIMARY KEY(grp, name, topic, partition)) WITHOUT ROWID;
        CREATE INDEX stream_row_news ON stream_row(grp, name) WHERE news"""
    batched_migrations = (ROWS_BY_PARTITION,)
    timer_queries = (f"SELECT min(until)+1 FROM stream_member WHERE until>=?1 AND {NATIVE_SESSION}",)
    """Kafka's sessions start again after a failover, so they need no timer."""
    data_queries = MappingProxyType({"states of stream processors": "SELECT 1 FROM stream_row"})

    def __init__(self, connection: apsw.Connection) -> None:
        super().__init__(connection)
        self._rosters = Rosters(self._sql)

    # -- membership ----------------------------------------------------------------------------------------------------

    def beat(self, op: GroupOp, call: CallContext) -> GroupResult:
        """Renew a member's session, and return its partitions. Those that it must release are marked `leaving`.

        This also adds a new member, removes expired ones, and gives the member unowned partitions up to its quota.
        Raises InvalidArgument if the name of the group or of a topic is invalid, and fails with the code
        CONDITION_FAILED while the group has Kafka members.
        """
        is_utf8 = "\ufffd" not in call.key.decode(errors="replace")  # an invalid byte decodes to U+FFFD
        if not 0 < len(call.key) <= GROUP_NAME_BYTES_MAX or b"\0" in call.key or not is_utf8:
            raise invalid("group", f"the name must be 1 to {GROUP_NAME_BYTES_MAX} bytes of UTF-8 without NUL bytes")
        if self._has_session(call.key, KAFKA_SESSION, call.now_ms):
            raise _other_members_error(call.key, "Kafka consumers")
        result = GroupResult()
        for subscription in op.topics:
            roster = self._rosters.get(call.key, validate_topic_name(subscription.topic, "topics.topic"), call.database)
            self._renew_session(subscription.topic, op, roster, call)
            result.parts.extend(self._assign(subscription, op.member, roster, call))
        return result

    def kafka_beat(self, op: GroupOp, call: CallContext) -> GroupResult:
        """Renew the session of the Kafka members. Fails with the code CONDITION_FAILED if there are native ones."""
        if self.has_native_members(call.key, call.now_ms):
            raise _other_members_error(call.key, "consumers of Tenfold's own client")
        # A native member whose session has expired must not commit any more.
        self._rosters.discard(call.key)
        self._sql(f"DELETE FROM stream_member WHERE grp=? AND {NATIVE_SESSION}", (call.key,))
        self._sql("UPDATE stream_part SET holder='' WHERE grp=? AND holder<>''", (call.key,))
        self._sql(
            "INSERT INTO stream_member VALUES(?1,'','',?2) ON CONFLICT DO UPDATE SET until=max(until, ?2)",
            (call.key, call.now_ms + op.silent_ms),
        )
        return GroupResult()

    def kafka_leave(self, op: GroupOp, call: CallContext) -> GroupResult:
        """End the session of the Kafka members."""
        self._sql(f"DELETE FROM stream_member WHERE grp=? AND {KAFKA_SESSION}", (call.key,))
        return GroupResult()

    def has_native_members(self, group: bytes, now_ms: int) -> bool:
        return self._has_session(group, NATIVE_SESSION, now_ms)

    def _has_session(self, group: bytes, condition: str, now_ms: int) -> bool:
        statement = f"SELECT 1 FROM stream_member WHERE grp=? AND {condition} AND until>=? LIMIT 1"
        return bool(self._sql(statement, (group, now_ms)).fetchall())

    def destination(self, op: TxnOp) -> tuple[str, str]:
        """Return the topic, whose partition the key names."""
        return "topic", op.key.decode(errors="replace").rpartition("-")[0]

    def _renew_session(self, topic: str, op: GroupOp, roster: Roster, call: CallContext) -> None:
        """Renew the member's session for a topic, and remove expired sessions."""
        session_timeout_ms = op.silent_ms
        expiry_ms = call.now_ms + session_timeout_ms
        self._sql("INSERT OR REPLACE INTO stream_member VALUES(?,?,?,?)", (call.key, topic, op.member, expiry_ms))
        roster.first_expiry_ms = min(roster.first_expiry_ms, expiry_ms)
        if op.member not in roster.members:
            self._rosters.note_change(call.key, call.database)
            roster.add_member(op.member)
        if roster.first_expiry_ms < call.now_ms:
            self._rosters.note_change(call.key, call.database)
            sessions = "FROM stream_member WHERE grp=? AND topic=?"
            for (member,) in self._sql(f"DELETE {sessions} AND until<? RETURNING id", (call.key, topic, call.now_ms)):
                roster.remove_member(member)
            ((roster.first_expiry_ms,),) = self._sql(f"SELECT min(until) {sessions}", (call.key, topic))

    def _assign(self, subscription: GroupTopic, member: str, roster: Roster, call: CallContext) -> list[GroupPart]:
        """Give a member partitions without a live owner, up to its quota, and ask it to release any beyond that.

        Returns all partitions that `member` now owns. Those that it must release are marked `leaving`.
        """
        topic = subscription.topic
        quota = roster.quota(member, subscription.partitions)
        owned = roster.owned_by(member, subscription.partitions)
        claimed = roster.claimable(quota - len(owned), subscription.partitions)
        if claimed:
            self._rosters.note_change(call.key, call.database)
        for partition in claimed:
            # The commit number keeps epochs increasing even if the row was deleted in between.
            self._sql(
                """INSERT INTO stream_part VALUES(?1,?2,?3,?4,?5,NULL)
                   ON CONFLICT DO UPDATE SET holder=?4, epoch=max(epoch + 1, ?5)""",
                (call.key, topic, partition, member, call.database.commit),
            )
            roster.set_owner(partition, member)
        parts = []
        for position, partition in enumerate(owned + claimed):
            ((epoch, checkpoint),) = self._sql(
                "SELECT epoch, about FROM stream_part WHERE grp=? AND topic=? AND partition=?",
                (call.key, topic, partition),
            )
            is_surplus = position >= quota
            parts.append(GroupPart(topic=topic, partition=partition, epoch=epoch, about=checkpoint, leaving=is_surplus))
        return parts

    def expire(self, op: GroupOp, call: CallContext) -> GroupResult:
        """End a member's session. As after a timeout, it may still commit until another member takes its partitions."""
        return GroupResult(expired=self._end_sessions(op.member, call, valid_at_ms=call.now_ms))

    def leave(self, op: GroupOp, call: CallContext) -> GroupResult:
        """Commit for the last time and release all partitions, so that delayed commits of the member have no effect."""
        result = self.commit(op, call)
        self._end_sessions(op.member, call)
        statement = "UPDATE stream_part SET holder='' WHERE grp=? AND holder=? RETURNING topic, partition"
        for topic, partition in self._sql(statement, (call.key, op.member)):
            self._note_release(topic, partition, call)
        return result

    def _end_sessions(self, member: str, call: CallContext, valid_at_ms: int = 0) -> bool:
        """Delete a member's sessions that last until `valid_at_ms` or longer, and return whether there were any."""
        statement = f"DELETE FROM stream_member WHERE grp=? AND {NATIVE_SESSION} AND id=? AND until>=? RETURNING topic"
        topics = self._sql(statement, (call.key, member, valid_at_ms)).fetchall()
        for (topic,) in topics:
            self._rosters.update(call.key, topic, call.database, partial(Roster.remove_member, member=member))
        return bool(topics)

    def _note_release(self, topic: str, partition: int, call: CallContext) -> None:
        self._rosters.update(call.key, topic, call.database, partial(Roster.set_owner, partition=partition, owner=""))

    # -- progress ------------------------------------------------------------------------------------------------------

    def commit(self, op: GroupOp, call: CallContext) -> GroupResult:
        """Store the offset, checkpoint and rows of each partition that the member still owns; report the others.

        A partition that is marked `leaving` is released. The result's `lost` holds the positions in `op.parts` of the
        partitions that the member no longer owns.
        """
        result = GroupResult()
        for position, part in enumerate(op.parts):
            checkpoint = part.about if part.HasField("about") else None
            next_owner = "" if part.leaving else op.member
            self._sql(
                """UPDATE stream_part SET about=coalesce(?, about), holder=?
                   WHERE grp=? AND topic=? AND partition=? AND holder=? AND epoch=?""",
                (checkpoint, next_owner, call.key, part.topic, part.partition, op.member, part.epoch),
            )
            if not self._last_statement_changed_rows():
                result.lost.append(position)
                continue
            if part.leaving:
                self._note_release(part.topic, part.partition, call)
            if part.HasField("offset"):
                self._commit_offset(part.topic, part.partition, part.offset, call)
            self._write_rows(part, call)
        return result

    def set_offsets(self, op: GroupOp, call: CallContext) -> GroupResult:
        """Store offsets for a reader that is no member. Fails with the code CONDITION_FAILED if there are members."""
        if self.has_native_members(call.key, call.now_ms) or self._has_session(call.key, KAFKA_SESSION, call.now_ms):
            raise _other_members_error(call.key, "consumers that have joined it")
        for part in op.parts:
            self._commit_offset(part.topic, part.partition, part.offset, call)
        return GroupResult()

    def _write_rows(self, part: GroupPart, call: CallContext) -> None:
        """Store the rows of a partition that have a value, and delete those that have none."""
        for row in part.rows:
            key = (call.key, row.name, part.topic, part.partition)
            if row.HasField("value"):
                columns = (*key, row.value, call.database.commit, row.news)
                self._sql("INSERT OR REPLACE INTO stream_row VALUES(?,?,?,?,?,?,?)", columns)
            else:
                self._sql("DELETE FROM stream_row WHERE grp=? AND name=? AND topic=? AND partition=?", key)

    def _commit_offset(self, topic: str, partition: int, offset: int, call: CallContext) -> None:
        """Store the group's offset in the stream machine, where Kafka clients read it."""
        op = StreamOp(kind=StreamOp.OFFSET, name=call.key.decode(), topic=topic, partition=partition, offset=offset)
        _apply_in_same_entry(b"%s\0%s\0%d" % (call.key, topic.encode(), partition), op, call)

    def given(self, op: GroupOp, call: CallContext) -> GroupResult:
        """Mark rows as delivered. A row that has changed since it was read stays undelivered.

        Each of `op.rows` applies to that name in all partitions, and its `number` is the latest commit that was read.
        """
        for row in op.rows:
            self._sql(
                "UPDATE stream_row SET news=0 WHERE grp=? AND name=? AND news AND number<=?",
                (call.key, row.name, row.number),
            )
        return GroupResult()

    def forget(self, op: GroupOp, call: CallContext) -> GroupResult:
        """Delete the group's state for the topic in `op.topics`, or for all topics if that is empty.

        Running members start again from the beginning.

        Rows are deleted in steps. The caller repeats the operation while the result's `has_more` says that rows may
        remain.
        """
        condition = "grp=?1 AND ?2 IN ('', topic)"  # An empty topic name matches every topic.
        parameters = (call.key, op.topics[0].topic if op.topics else "")
        self._rosters.discard(call.key)
        deleted = self._sql(f"DELETE FROM stream_part WHERE {condition} RETURNING topic, partition", parameters)
        for topic, partition in deleted:
            self._commit_offset(topic, partition, NO_OFFSET, call)
        next_names = f"SELECT name FROM stream_row WHERE {condition} LIMIT ?3"
        self._sql(
            f"DELETE FROM stream_row WHERE {condition} AND name IN ({next_names})", (*parameters, DELETE_STEP_ROWS)
        )
        return GroupResult(has_more=self._last_statement_changed_rows())

    def _last_statement_changed_rows(self) -> bool:
        return bool(self._sql("SELECT changes()").fetchone()[0])

    def append(self, op: GroupOp, call: CallContext) -> GroupResult:
        """Append `op.rows` as records to their topics.

        This belongs to no group. Other services send it through their transactional outbox, to publish a record
        exactly once as part of their own commit. Such a record is forwarded if its key now belongs to another
        partition, and is counted as discarded if its topic does not exist or refuses it.
        """
        for row in op.rows:
            if call.database.must_apply and _redirect_record(row, op.hops, call):
                continue
            time_ms = row.number  # This operation carries the record's timestamp in `number`, and its key in `name`.
            headers = ()
            batch = pack([(time_ms, row.name, row.value, headers)])
            append = StreamOp(kind=StreamOp.APPEND, topic=row.topic, partition=row.partition, data=batch)
            append.records.CopyFrom(summarise({time_ms}, lacks_key=False))
            if (violation := find_delivery_violation(append, call.database.view_of("stream"))) is not None:
                if not call.database.must_apply:
                    raise invalid("rows", violation.message)
                record_discard(call.database.sql, f"topic {row.topic}", call.now_ms)
                continue
            append.records.is_accepted = True
            # `puts` grows with each record, so no record replaces another one of the same commit.
            unique_name = b"record %d" % len(call.database.puts)
            _apply_in_same_entry(unique_name, append, call)
        return GroupResult()

    # -- queries -------------------------------------------------------------------------------------------------------

    def state(self, query: GroupQuery, call: CallContext) -> GroupAnswer:
        """Return the owner, epoch and checkpoint of each partition of the group."""
        answer = GroupAnswer()
        rows = self._sql("SELECT topic, partition, epoch, about, holder FROM stream_part WHERE grp=?", (call.key,))
        for topic, partition, epoch, checkpoint, owner in rows:
            answer.parts.add(topic=topic, partition=partition, epoch=epoch, about=checkpoint, holder=owner)
        return answer

    def rows(self, query: GroupQuery, call: CallContext) -> GroupAnswer:
        """Return a page of rows in order of their names. The rows of one name are never split between pages.

        The names range from `query.first` up to but not including `query.last`, which is unlimited if it is empty.
        With `query.news`, only names with an undelivered row are returned, from all partitions. Otherwise a
        `query.topic` restricts the page to that topic's partition `query.partition`.
        """
        limit = query.count or PAGE_ROWS
        parameters = {
            "grp": call.key,
            "first": query.first,
            "last": query.last or AFTER_ALL_NAMES,
            "limit": limit + 1,  # The extra name shows whether more follow.
            "topic": query.topic,
            "partition": query.partition,
        }
        answer = GroupAnswer()
        size = 0
        if query.news:
            statement = SELECT_UNDELIVERED_ROWS
        elif query.topic and ROWS_BY_PARTITION.is_complete(self._sql):
            statement = SELECT_PARTITION_ROWS
        else:
            statement = SELECT_ROWS
        for name, topic, partition, value, number, news in self._sql(statement, parameters):
            is_full = size > PAGE_BYTES or len(answer.rows) >= limit
            if is_full and name != answer.rows[-1].name:
                answer.more = True
                break
            size += len(name) + len(value)
            answer.rows.add(name=name, value=value, number=number, news=news, topic=topic, partition=partition)
        return answer


def _other_members_error(group: bytes, members: str) -> TenfoldError:
    advice = "stop them, or use another group"
    return TenfoldError(Code.CONDITION_FAILED, f"the group {group.decode()!r} is in use by {members}; {advice}")


def _redirect_record(record: GroupRow, hops: int, call: CallContext) -> bool:
    """Forward or discard a delivered record unless it has reached the right partition. Return whether it has not."""
    partition = choose_partition(record, hops, call.database.view_of("stream"))
    if partition == record.partition:
        return False
    if partition is None:
        record_discard(call.database.sql, f"topic {record.topic}", call.now_ms)
    else:
        record.partition = partition
        body = GroupOp(kind=GroupOp.APPEND, rows=[record], hops=hops + 1).SerializeToString()
        call.database.enqueue_outbox(TxnOp(layer="stream", key=partition_name(record.topic, partition), body=body))
    return True


def _apply_in_same_entry(name: bytes, op: StreamOp, call: CallContext) -> None:
    """Have the stream machine apply `op` in the log entry of this commit. Only the last one of each `name` counts."""
    call.database.puts.append(("stream", name, StreamCommand(ops=[op]).SerializeToString()))
