"""The written scenarios of the differential test. Each sends the same requests to whichever broker it is given."""

import time
from datetime import timedelta

from kio.schema.errors import ErrorCode

from tenfold.cluster.formats.record_batches import CONTROL
from tenfold.extensions.kafka.protocols.kafka.messages import ApiKey
from tests.extensions.kafka.protocols.kafka_world import with_header
from tests.languages.kafka.connection import TIMEOUT, first_error, wait_for
from tests.languages.kafka.session import EARLIEST, LATEST, MAX_TIMESTAMP, batch, member_of, outsider

SCENARIOS = []
APPEND, SUBTRACT, DELETE = 2, 3, 1


def scenario(function):
    SCENARIOS.append(function)
    return function


@scenario
def produce(s):
    topic = s.create()
    for codec in range(5):
        s.step(f"codec {codec}").produce(topic, batch(1000, 3000, 2000, codec=codec))
    s.step("null key and value").produce(topic, batch(1000, key=None, value=None, headers=[("a", None), ("a", b"")]))
    s.step("no timestamp").produce(topic, with_header(batch(-1), max_time_ms=-1))
    s.step("acks=1").produce(topic, batch(1000), acks=1)
    s.step("oldest version").produce(topic, batch(1000), version=3)
    s.step("acks=2").produce(topic, batch(1000), acks=2)
    s.step("zstd in version 6").produce(topic, batch(1000, codec=4), version=6)
    s.step("missing topic").produce(s.name("missing"), batch(1000))
    s.step("missing partition").produce(topic, batch(1000), partition=1)
    s.step("negative partition").produce(topic, batch(1000), partition=-1)
    s.step("wrong checksum").produce(topic, batch(1000)[:-2] + b"x\0")
    s.step("cut off").produce(topic, batch(1000)[:-1])
    s.step("no batch").produce(topic, b"")
    s.step("two batches").produce(topic, batch(1000) * 2)
    s.step("no records").produce(topic, batch())
    s.step("wrong last offset").produce(topic, with_header(batch(1000), last_offset_delta=1))
    s.step("control batch").produce(topic, with_header(batch(1000), attributes=CONTROL))
    other = s.create("other")
    s.step("append time set by the producer").produce(other, with_header(batch(1000), attributes=8))
    s.step("base offset set by the producer").produce(topic, with_header(batch(1000), base_offset=7))
    s.step("too large").produce(topic, batch(1000, value=bytes(1 << 20)))
    s.step("log").fetch(topic)


@scenario
def records_that_contradict_their_header(s):
    topic = s.create()
    s.step("more records than counted").produce(
        topic, with_header(batch(1000, 1000), record_count=1, last_offset_delta=0)
    )
    topic = s.create("times")
    s.step("no highest timestamp").produce(topic, with_header(batch(1000, 5000), max_time_ms=-1))
    s.step("search by time").list_offset(topic, 3000)


@scenario
def produce_under_configs(s):
    now_ms = time.time_ns() // 10**6
    compacted = s.create("a", configs={"cleanup.policy": "compact"})
    s.step("no key for compaction").produce(compacted, batch(1, key=None))
    small = s.create("b", configs={"max.message.bytes": "100"})
    for size in 31, 32, 33:
        s.step(f"a value of {size} bytes").produce(small, batch(1000, value=bytes(size - 1)))
    stamped = s.create("c", configs={"message.timestamp.type": "LogAppendTime"})
    s.step("append time").produce(stamped, batch(1000))
    limits = {"message.timestamp.before.max.ms": "600000", "message.timestamp.after.max.ms": "600000"}
    limited = s.create("d", configs=limits)
    for label, time_ms in {"old": 1000, "current": now_ms, "future": now_ms + 10**6}.items():
        s.step(f"{label} timestamp").produce(limited, batch(time_ms))
    plain = s.create("e")
    s.step("tomorrow by default").produce(plain, batch(now_ms + 86_400_000))


@scenario
def idempotence(s):
    topic = s.create(partitions=2)
    producer = s.step("init").init(None)
    for sequence in range(0, 14, 2):
        s.step(f"sequence {sequence}").produce_as(producer, topic, sequence, count=2)
    s.step("retry of the last").produce_as(producer, topic, 12, count=2)
    s.step("retry of the fifth last").produce_as(producer, topic, 4, count=2)
    s.step("retry of the sixth last").produce_as(producer, topic, 2, count=2)
    s.step("overlap").produce_as(producer, topic, 13, count=2)
    s.step("gap").produce_as(producer, topic, 20)
    s.step("no sequence").produce_as(producer, topic, -1)
    later = producer | {"producer_epoch": 1}
    s.step("new epoch that does not start at 0").produce_as(later, topic, 14)
    s.step("new epoch").produce_as(later, topic, 0)
    s.step("old epoch").produce_as(producer, topic, 14)
    s.step("retry from the old epoch").produce_as(producer, topic, 12, count=2)
    s.step("log").fetch(topic)  # Only Kafka stores the next two batches.
    stranger = s.init(None)
    s.step("unknown producer that does not start at 0").produce_as(stranger, topic, 5)
    s.step("first batch of a partition that does not start at 0").produce_as(producer, topic, 5, partition=1)
    s.step("init with an id").init(None, producer_id=producer["producer_id"], producer_epoch=0)
    s.step("init with only an id").init(None, producer_id=producer["producer_id"])


@scenario
def fetch_and_list_offsets(s):
    topic = s.create()
    for timestamp in LATEST, EARLIEST, MAX_TIMESTAMP, 0:
        s.step(f"timestamp {timestamp} of an empty partition").list_offset(topic, timestamp)
    for times in (1000, 2000), (9000, 4000, 9000), (3000,), (8000, 8500):
        s.produce(topic, batch(*times))
    for offset in -1, 0, 3, 8, 9:
        s.step(f"offset {offset}").fetch(topic, offset)
    s.step("partition limit below a batch").fetch(topic, bytes_max=1)
    s.step("response limit below a batch").fetch(topic, max_bytes=1)
    s.step("waits for more").fetch(topic, 6, min_bytes=10_000, max_wait=timedelta(milliseconds=50))
    s.step("oldest version").fetch(topic, version=4)
    s.step("missing topic").fetch(s.name("missing"))
    s.step("missing partition").fetch(topic, partition=1)
    s.step("future leader epoch").fetch(topic, row={"current_leader_epoch": 1000})
    s.step("unknown session").fetch(topic, session_id=5, session_epoch=3)
    for timestamp in (*range(-5, 1), -7, 1500, 3000, 8200, 9000, 9001):
        s.step(f"timestamp {timestamp}").list_offset(topic, timestamp)
    s.step("highest timestamp in version 6").list_offset(topic, MAX_TIMESTAMP, version=6)
    s.step("offset of a missing topic").list_offset(s.name("missing"), EARLIEST)
    s.step("offset of a missing partition").list_offset(topic, 5, partition=1)
    twice = [{"name": topic, "partitions": [{"timestamp": LATEST}, {"timestamp": EARLIEST}]}]
    s.step("a partition twice").call(ApiKey.LIST_OFFSETS, replica_id=-1, topics=twice)
    for offset in 9, -2, 3, 1:
        s.step(f"delete before {offset}").delete_records(topic, offset)
    s.step("delete in a missing partition").delete_records(topic, 0, partition=1)
    compacted = s.create("c", configs={"cleanup.policy": "compact"})
    s.step("delete in a compacted topic").delete_records(compacted, 0)
    s.step("deleted offset").fetch(topic, 2)
    s.step("first offset after deletion").fetch(topic, 3)
    for timestamp in EARLIEST, 0, 5000:
        s.step(f"timestamp {timestamp} after deletion").list_offset(topic, timestamp)
    s.step("delete all").delete_records(topic, -1)
    s.step("end after deletion").fetch(topic, 8)


@scenario
def committed_offsets(s):
    topic, group = s.create(partitions=2), s.name("group")
    admin = outsider(group)
    s.step("missing group").committed(group, topic)
    s.step("all of a missing group").committed(group)
    ghost = admin | {"member_id": "ghost", "generation_id": 1}
    s.step("member of a missing group").commit(ghost, topic, 1)
    s.step("member of a missing group in version 8").commit(ghost, topic, 1, version=8)
    s.step("commit").commit(admin, topic, 5, committed_metadata="note", committed_leader_epoch=3)
    s.step("member of an empty group").commit(ghost, topic, 1)
    s.step("read").committed(group, topic, (0, 1, 2))
    s.step("read in version 1").committed(group, topic, version=1)
    s.step("backwards, with null metadata").commit(admin, topic, 2, committed_metadata=None)
    s.step("negative").commit(admin, topic, -1, partition=1)
    s.step("read all").committed(group)
    s.step("missing topic").commit(admin, s.name("missing"), 1)
    s.step("missing partition").commit(admin, topic, 1, partition=2)
    s.step("long metadata").commit(admin, topic, 1, committed_metadata="x" * 4097)
    s.step("empty group name").commit(outsider(""), topic, 1)
    s.step("describe").call(ApiKey.DESCRIBE_GROUPS, groups=(group,))
    rows = [{"name": topic, "partitions": [{"partition_index": 1}, {"partition_index": 2}]}]
    s.step("delete offsets").call(ApiKey.OFFSET_DELETE, group_id=group, topics=rows)
    s.step("delete offsets of a missing group").call(ApiKey.OFFSET_DELETE, group_id=s.name("none"), topics=rows)
    s.step("after deleting offsets").committed(group)
    s.step("delete groups").call(ApiKey.DELETE_GROUPS, groups_names=(group, s.name("none")))
    s.step("after deleting the group").committed(group)
    s.commit(admin, topic, 5)
    s.delete_topic(topic)
    wait_for(lambda: not s.committed(group).groups[0].topics)
    s.step("a group whose offsets are gone").call(ApiKey.DESCRIBE_GROUPS, 5, groups=(group,))


def await_rebalance(s, member):
    wait_for(lambda: s.call(ApiKey.HEARTBEAT, **member).error_code is ErrorCode.rebalance_in_progress)


@scenario
def classic_group(s):
    topic, group = s.create(), s.name("group")
    for version in 5, 6:
        s.step(f"describe a missing group in version {version}").call(ApiKey.DESCRIBE_GROUPS, version, groups=(group,))
    ghost = {"group_id": group, "member_id": "ghost", "generation_id": 1}
    s.step("heartbeat in a missing group").call(ApiKey.HEARTBEAT, **ghost)
    s.step("sync in a missing group").sync(ghost)
    s.step("leave a missing group").leave(ghost)
    s.step("join with an unknown id").join(group, member_id="ghost")
    s.step("empty group name").join("")
    s.step("short session").join(group, session_timeout=timedelta(seconds=1))
    s.step("no protocols").join(group, protocols=())
    first = s.step("join").join(group, topic=topic)
    s.step("heartbeat before sync").call(ApiKey.HEARTBEAT, **first)
    s.step("commit before sync").commit(first, topic, 1)
    s.step("describe before sync").call(ApiKey.DESCRIBE_GROUPS, groups=(group,))
    s.step("sync with another protocol").sync(first, protocol_name="sticky")
    s.step("sync").sync(first, {first["member_id"]: b"all"})
    s.step("sync again").sync(first)
    s.step("describe").call(ApiKey.DESCRIBE_GROUPS, groups=(group,), include_authorized_operations=True)
    stale = first | {"generation_id": first["generation_id"] + 1}
    for label, member in {
        "member": first,
        "wrong generation": stale,
        "unknown": ghost,
        "outsider": outsider(group),
    }.items():
        s.step(f"heartbeat: {label}").call(ApiKey.HEARTBEAT, **member)
        s.step(f"sync: {label}").sync(member)
        s.step(f"commit: {label}").commit(member, topic, 1)
    s.step("no common protocol").join(group, protocols=("sticky",))
    s.step("another protocol type").join(group, protocol_type="connect")
    s.step("delete a group with members").call(ApiKey.DELETE_GROUPS, groups_names=(group,))
    rows = [{"name": topic, "partitions": [{"partition_index": 0}]}]
    s.step("delete subscribed offsets").call(ApiKey.OFFSET_DELETE, group_id=group, topics=rows)
    with s.second_connection() as connection:
        joined = connection.send(ApiKey.JOIN_GROUP, 3, **s.join_request(group, topic=topic))
        await_rebalance(s, first)
        s.step("commit during a rebalance").commit(first, topic, 2)
        s.step("sync during a rebalance").sync(first)
        old, first = first, s.step("rejoin").join(group, topic=topic, member_id=first["member_id"])
        second = member_of(group, s.step("follower's join").record(joined()))
    s.step("commit in the old generation").commit(old, topic, 3)
    s.step("leader's sync").sync(first, {second["member_id"]: b"all"})
    s.step("follower's sync").sync(second)
    s.step("follower's retry").join(group, topic=topic, member_id=second["member_id"])
    s.step("leave").leave(second)
    s.step("leave again").leave(second)
    s.step("heartbeat after another has left").call(ApiKey.HEARTBEAT, **first)
    s.step("last leave in version 0").call(ApiKey.LEAVE_GROUP, 0, **first)
    s.step("describe an empty group").call(ApiKey.DESCRIBE_GROUPS, groups=(group,))
    s.step("offsets").committed(group)
    s.step("new member in version 4").join(s.name("other"), version=4)


@scenario
def choice_of_assignor(s):
    group = s.name("group")
    leader = s.join(group, protocols=("range", "sticky"))
    s.sync(leader)
    with s.second_connection() as second, s.second_connection() as third:
        for connection in second, third:
            connection.send(ApiKey.JOIN_GROUP, 3, **s.join_request(group, protocols=("sticky", "range")))
        wait_for(lambda: len(s.call(ApiKey.DESCRIBE_GROUPS, groups=(group,)).groups[0].members) == 3)
        request = s.join_request(group, protocols=("range", "sticky"), member_id=leader["member_id"])
        protocol = s.call(ApiKey.JOIN_GROUP, **request).protocol_name
    s.step("two of three prefer sticky").record(protocol)


@scenario
def static_members(s):
    topic, group = s.create(), s.name("group")
    old = s.step("join").join(group, version=5, group_instance_id="a")
    s.sync(old, {old["member_id"]: b"all"})
    new = s.step("restart").join(group, version=5, group_instance_id="a")
    s.step("same generation").record(new["generation_id"] == old["generation_id"])
    s.step("same assignment").sync(new)
    s.step("fenced heartbeat").call(ApiKey.HEARTBEAT, **old)
    s.step("fenced commit").commit(old, topic, 1)
    s.step("fenced join").join(group, version=5, group_instance_id="a", member_id=old["member_id"])
    s.step("fenced leave").leave(old)
    s.step("unknown instance").leave(new | {"group_instance_id": "b"})
    s.step("removal by instance id").leave(new | {"member_id": ""})


@scenario
def incremental_group(s):
    topic, group = s.create(partitions=2), s.name("group")

    def beat(member, epoch, **more):
        request = {"group_id": group, "member_id": member, "member_epoch": epoch} | more
        request = {"subscribed_topic_names": None, "topic_partitions": None} | request
        return s.call(ApiKey.CONSUMER_GROUP_HEARTBEAT, **request)

    def assigned(member, response):
        while not (response.assignment and response.assignment.topic_partitions):
            response = beat(member, response.member_epoch)
            assert not response.error_code
        return response

    joining = {"rebalance_timeout": TIMEOUT, "subscribed_topic_names": (topic,), "topic_partitions": ()}
    s.step("missing group").call(ApiKey.CONSUMER_GROUP_DESCRIBE, group_ids=(group,))
    for label, invalid_fields in {
        "no member id": {"member_id": ""},
        "no subscription": {"subscribed_topic_names": None},
        "no timeout": {"rebalance_timeout": timedelta(milliseconds=-1)},
        "unknown assignor": {"server_assignor": "none"},
        "invalid pattern": {"subscribed_topic_regex": "("},
    }.items():
        s.step(label)
        beat("a", 0, **joining | invalid_fields)
    s.step("heartbeat in a missing group")
    beat("a", 1)
    first = assigned("a", beat("a", 0, **joining))
    s.step("assignment").record(first)
    epoch = first.member_epoch
    member = {"group_id": group, "member_id": "a", "generation_id": epoch}
    s.step("describe").call(ApiKey.CONSUMER_GROUP_DESCRIBE, group_ids=(group,))
    s.step("describe as classic").call(ApiKey.DESCRIBE_GROUPS, groups=(group,))
    for label, change in {
        "member": {},
        "earlier epoch": {"generation_id": epoch - 1},
        "later epoch": {"generation_id": epoch + 1},
        "unknown": {"member_id": "ghost"},
        "outsider": outsider(group),
    }.items():
        sender = member | change
        s.step(f"commit: {label}").commit(sender, topic, 1)
        s.step(f"read: {label}").committed(group, topic, member=sender | {"member_epoch": sender["generation_id"]})
    s.step("commit in version 8").commit(member, topic, 1, version=8)
    s.step("delete a group with members").call(ApiKey.DELETE_GROUPS, groups_names=(group,))
    for label, sender in {
        "unknown member": ("ghost", epoch),
        "later epoch": ("a", epoch + 1),
        "leave": ("a", -1),
    }.items():
        s.step(label)
        beat(*sender)
    s.step("describe an empty group").call(ApiKey.CONSUMER_GROUP_DESCRIBE, group_ids=(group,))
    beat("b", 0, **joining, instance_id="static")
    s.step("instance id in use")
    beat("c", 0, **joining, instance_id="static")


@scenario
def transactions(s):
    topic, group = s.create(partitions=2), s.name("group")
    s.step("empty id").init("")
    s.step("long timeout").init(s.name("id"), timeout=timedelta(hours=1))
    s.step("no timeout").init(s.name("id"), timeout=timedelta())
    producer = s.step("init").init(s.name("id"))
    s.step("commit nothing").end(producer, True)
    s.step("abort nothing").end(producer, False)
    s.step("produce without adding").produce_as(producer, topic, 0, partition=1)
    s.step("offsets without adding").commit_as(producer, outsider(group), topic, 1)
    s.step("add a missing partition").add_partitions(producer, topic, (0, 2))
    s.step("add").add_partitions(producer, topic)
    s.step("produce").produce_as(producer, topic, 0)
    s.step("produce outside the transaction").produce_as(producer | {"transactional_id": None}, topic, 1)
    s.step("another producer").produce(topic, batch(2000))
    s.step("add the group").add_group(producer, group)
    s.step("offsets").commit_as(producer, outsider(group), topic, 7)
    s.step("offsets of a missing partition").commit_as(producer, outsider(group), topic, 7, partition=2)
    for level in 0, 1:
        s.step(f"open, at isolation level {level}").fetch(topic, isolation_level=level)
        s.step(f"end at isolation level {level}").list_offset(topic, LATEST, isolation_level=level)
        s.step(f"time at isolation level {level}").list_offset(topic, 2000, isolation_level=level)
        s.step(f"pending offsets, stable={level}").committed(group, topic, require_stable=bool(level))
        s.step(f"all pending offsets, stable={level}").committed(group, require_stable=bool(level))
    s.step("commit").end(producer, True)
    s.step("commit again").end(producer, True)
    s.step("abort after the commit").end(producer, False)
    s.step("committed offsets").committed(group, topic, require_stable=True)
    s.add_partitions(producer, topic)
    s.produce_as(producer, topic, 1)
    s.add_group(producer, group)
    s.commit_as(producer, outsider(group), topic, 8)
    s.step("abort").end(producer, False)
    s.step("abort again").end(producer, False)
    s.step("commit after the abort").end(producer, True)
    s.step("late batch").produce_as(producer, topic, 2)
    s.step("aborted offsets").committed(group, topic, require_stable=True)
    s.step("log").fetch(topic, isolation_level=1)
    s.add_group(producer, group)
    s.commit_as(producer, outsider(group), topic, 9)
    s.commit(outsider(group), topic, 10)
    s.end(producer, True)
    s.step("a plain commit during a transaction").committed(group, topic)
    s.add_partitions(producer, topic, (1,))
    s.end(producer, True)
    s.step("a partition that was added but not written").list_offset(topic, LATEST, partition=1)


@scenario
def fencing(s):
    topic, group, name = s.create(partitions=2), s.name("group"), s.name("id")
    zombie = s.init(name)
    s.add_partitions(zombie, topic)
    s.produce_as(zombie, topic, 0)
    successor = s.step("successor").init(name)
    strangers = {
        "zombie": zombie,
        "later epoch": successor | {"producer_epoch": successor["producer_epoch"] + 1},
        "wrong producer id": successor | {"producer_id": successor["producer_id"] + (1 << 20)},
        "unknown id": successor | {"transactional_id": s.name("unknown")},
    }
    for label, producer in strangers.items():
        for version in 1, None:
            s.step(f"{label}: add in version {version}").add_partitions(producer, topic, version=version)
            s.step(f"{label}: add the group in version {version}").add_group(producer, group, version=version)
            s.step(f"{label}: commit in version {version}").end(producer, True, version=version)
        s.step(f"{label}: produce").produce_as(producer, topic, 1)
        s.step(f"{label}: produce elsewhere").produce_as(producer, topic, 0, partition=1)
        s.step(f"{label}: offsets").commit_as(producer, outsider(group), topic, 1)
    s.step("log").fetch(topic, isolation_level=1)

    def bump(producer, version=None):
        return s.init(name, version, producer_id=producer["producer_id"], producer_epoch=producer["producer_epoch"])

    for version in 3, 4:
        s.step(f"zombie bumps its epoch in version {version}")
        bump(zombie, version)
    s.step("bump")
    bumped = bump(successor)
    repeated = bump(successor)
    s.step("a repeated bump gives the same epoch").record(repeated == bumped)
    member = s.join(group)
    s.sync(member)
    s.add_group(bumped, group)
    stale = member | {"generation_id": member["generation_id"] + 1}
    senders = {
        "member": member,
        "stale": stale,
        "unknown": member | {"member_id": "ghost"},
        "outsider": outsider(group),
    }
    for label, sender in senders.items():
        s.step(f"offsets of a {label}").commit_as(bumped, sender, topic, 1)


@scenario
def transaction_timeout(s):
    topic, name = s.create(), s.name("id")
    producer = s.init(name, timeout=timedelta(seconds=3))
    s.add_partitions(producer, topic)
    assert not first_error(s.produce_as(producer, topic, 0))
    wait_for(lambda: s.list_offset(topic, LATEST, isolation_level=1).topics[0].partitions[0].offset)
    s.await_markers(name)
    s.step("log").fetch(topic, isolation_level=1)
    s.step("produce").produce_as(producer, topic, 1)
    s.step("commit").end(producer, True)
    s.step("abort").end(producer, False)
    s.step("bump").init(name, producer_id=producer["producer_id"], producer_epoch=producer["producer_epoch"])


@scenario
def topics(s):
    topic = s.step("create").create(partitions=2)
    s.step("exists").create()
    s.step("default partition count").create("default", partitions=-1)
    s.step("no partitions").create("a", partitions=0)
    s.step("no replicas").create("a", replication_factor=0)
    s.step("too many replicas").create("a", replication_factor=2)
    for name in "", ".", "a b", "x" * 250:
        s.step(f"name {name[:5]!r}").create(name=name)
    s.create("a.b")
    s.step("collision").create("a_b")
    s.step("validate").create("a", validate_only=True)
    twice = [{"name": s.name("a"), "num_partitions": 1, "replication_factor": 1}] * 2
    response = s.call(ApiKey.CREATE_TOPICS, topics=twice, timeout=TIMEOUT)
    s.step("named twice").record(first_error(response))
    s.step("metadata").metadata(topic, s.name("default"), s.name("a"), "a b")
    s.step("metadata in version 1").metadata(topic, version=1)
    s.step("operations").metadata(topic, include_topic_authorized_operations=True)
    for label, name, count in ("same", topic, 2), ("fewer", topic, 1), ("missing", s.name("a"), 2), ("more", topic, 3):
        rows = [{"name": name, "count": count, "assignments": None}]
        s.step(f"partitions: {label}").call(ApiKey.CREATE_PARTITIONS, topics=rows, timeout=TIMEOUT)
    s.await_partitions(topic, 3)
    s.step("grown").metadata(topic)
    s.produce(topic, batch(1000))
    s.step("delete").delete_topic(topic)
    s.step("delete again").delete_topic(topic)
    s.create()
    s.step("a new id").metadata(topic)
    s.step("no old records").fetch(topic)
    s.step("automatic creation").metadata(s.name("auto"), allow_auto_topic_creation=True)
    for key_type in 0, 1:
        s.step(f"coordinator {key_type}").call(ApiKey.FIND_COORDINATOR, key_type=key_type, coordinator_keys=("a",))


@scenario
def configs(s):
    topic = s.create(configs={"retention.ms": "5000000000000", "cleanup.policy": "compact"})
    s.step("set").configs(topic, "retention.ms", "cleanup.policy", "unknown")
    s.step("missing topic").configs(s.name("missing"))
    s.step("invalid topic").configs("a b")
    s.step("alter a missing topic").alter(s.name("missing"), {"retention.ms": "1"})
    for name, value in (
        ("unknown", "1"),
        ("retention.ms", "soon"),
        ("retention.ms", "-2"),
        ("retention.ms", None),
        ("retention.ms", " 7 "),
        ("retention.bytes", "-2"),
        ("cleanup.policy", "never"),
        ("cleanup.policy", "compact, delete"),
        ("compression.type", "brotli"),
        ("message.timestamp.type", "createtime"),
        ("min.cleanable.dirty.ratio", "1.5"),
        ("min.insync.replicas", "0"),
        ("max.message.bytes", "-1"),
        ("max.compaction.lag.ms", "0"),
        ("preallocate", "TRUE"),
        ("segment.bytes", "1000"),
    ):
        s.step(f"create with {name}={value}").create("a", configs={name: value}, validate_only=True)
        s.step(f"alter to {name}={value}").alter(topic, {name: value}, validate_only=True)
    s.step("append").alter(topic, {"cleanup.policy": "delete"}, operation=APPEND)
    s.step("appended").configs(topic, "cleanup.policy")
    s.step("subtract").alter(topic, {"cleanup.policy": "compact"}, operation=SUBTRACT)
    s.step("append to a number").alter(topic, {"retention.ms": "1"}, operation=APPEND)
    s.step("subtracted").configs(topic, "cleanup.policy", "retention.ms")
    s.step("delete").alter(topic, {"cleanup.policy": None}, operation=DELETE)
    s.step("deleted").configs(topic, "cleanup.policy")
    s.step("replace all").alter(topic, {"cleanup.policy": "compact"}, key=ApiKey.ALTER_CONFIGS)
    rows = s.configs(topic).results[0].configs
    s.step("replaced").record([(row.name, row.value) for row in rows if row.config_source == 1])
    for row in s.configs(s.create("plain")).results[0].configs:
        if row.name != "segment.ms":  # The test's broker has another.
            s.step(f"default of {row.name}").record((row.value, row.config_type))
    copied = {row.name: row.value for row in s.configs(topic).results[0].configs}
    s.step("create with every described value").create("a", configs=copied, validate_only=True)
