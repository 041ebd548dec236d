"""The blob store: versions, lifecycle rules, event notifications, and garbage collection under any interleaving.

Garbage collection is tested with a model of nodes and files around the real store. It has uploads, copies, deletes,
sweeps that act long after their query, nodes that lose their disks, and clocks that are hours off. Every body that the
store references must always be on some node.
"""

import json
import random

import pytest

from tenfold.chaos.selftest.bugs.patch import inject_bug
from tenfold.chaos.selftest.services.blob import bugs
from tenfold.client.blob.store import BlobStore
from tenfold.cluster.formats.record_batches import murmur2, unpack
from tenfold.node.engines.blob import references
from tenfold.node.engines.blob.generations import generation_of, metageneration_of
from tenfold.node.engines.blob.multipart import PART_BYTES_MIN
from tenfold.proto.gen.blob_pb2 import BlobAnswer, BlobObject, BlobOp, BlobPart, BlobQuery, BlobResult
from tenfold.proto.gen.queue_pb2 import QueueOp
from tenfold.proto.gen.stream_group_pb2 import GroupOp
from tenfold.proto.gen.stream_pb2 import StreamCommand
from tenfold.proto.gen.txn_pb2 import Txn
from tests.node.engines.database.restored_world import descendants
from tests.node.engines.database.store_world import StoreWorld

HOUR_MS = 3_600_000


class Bucket:
    """One bucket in a real store. `ms` is the client's clock."""

    def __init__(self, **settings):
        self.world = StoreWorld("blob")
        self.ms = HOUR_MS
        self.count = 0
        self.op(BlobOp.CREATE_BUCKET, settings=settings)

    def try_op(self, kind, **fields):
        """Run an operation and return its result, or None if it is refused."""
        op = BlobStore.op("b", **{"kind": kind, "bucket": "b-1", "ms": self.ms} | fields)
        result = self.world.txn(Txn(ops=[op]))
        return BlobResult.FromString(result.results[0]) if not result.code else None

    def op(self, kind, **fields):
        result = self.try_op(kind, **fields)
        assert result is not None
        return result

    def put(self, key, **fields):
        self.count += 1
        self.op(BlobOp.PUT, key=key, size=1, bodies=[{"name": f"1-{HOUR_MS:x}-{self.count:x}", "size": 1}], **fields)

    def delete(self, key, version=""):
        self.op(BlobOp.DELETE, targets=[{"key": key, "version": version}])

    def ask(self, kind, **fields):
        query = BlobQuery(kind=kind, bucket="b-1", **fields)
        return BlobAnswer.FromString(self.world.ask(query))

    def keys(self, **fields):
        """Return the listed keys, with "-" before a delete marker."""
        entries = self.ask(BlobQuery.LIST, count=1000, **fields).objects
        return [("-" if entry.marker else "") + entry.key for entry in entries]

    def expire(self):
        """Apply the lifecycle rules to the whole bucket, and return the number of steps."""
        after = ""
        steps = 0
        while True:
            steps += 1
            result = self.op(BlobOp.EXPIRE, key=after)
            if not result.has_more:
                return steps
            after = result.after


@pytest.mark.parametrize("count", [1, 2, 9])
def test_objects_and_uploads_are_listed_in_pages_where_a_common_prefix_counts_as_one(count):
    bucket = Bucket(versioning="Enabled")
    for key in ("a", "b/1", "b/2", "b/c/3", "c", "d/1", "e"):
        bucket.put(key)
        bucket.op(BlobOp.BEGIN_UPLOAD, key=key)
    bucket.delete("d/1")
    for kind, field, more in ((BlobQuery.LIST, "objects", []), (BlobQuery.UPLOADS, "uploads", ["d/"])):
        for prefix, expected in (("", ["a", "b/", "c", *more, "e"]), ("b/", ["b/1", "b/2", "b/c/"])):
            listed = [""]
            for start in range(0, len(expected), count):
                page = bucket.ask(kind, prefix=prefix, delimiter="/", after=listed[-1], count=count)
                listed += [entry.key for entry in getattr(page, field)]
                assert (listed[1:], page.more) == (expected[: start + count], start + count < len(expected))


def test_rules_expire_only_matching_objects_and_not_early():
    rules = [{"prefix": "tmp/", "gone_ms": HOUR_MS, "size_min": 1}, {"prefix": "tmp/", "off": True, "gone_ms": 1}]
    bucket = Bucket(rules=[*rules, {"prefix": "a", "upload_gone_ms": HOUR_MS}])
    tagged = {"tags": [{"name": "for", "value": "now"}], "gone_at_ms": 3 * HOUR_MS}
    bucket.op(BlobOp.CONFIGURE_BUCKET, fields=[], settings={"rules": [tagged]})
    bucket.put("tmp/old")
    bucket.put("kept")
    bucket.put("b", about={"tags": [{"name": "for", "value": "now"}, {"name": "x", "value": "y"}]})
    for key in ("a", "b"):
        bucket.op(BlobOp.BEGIN_UPLOAD, key=key)
    bucket.ms += HOUR_MS - 1
    bucket.put("tmp/new")
    for ms, keys, uploads in (
        (2 * HOUR_MS - 1, "b kept tmp/new tmp/old", "ab"),
        (2 * HOUR_MS, "b kept tmp/new", "b"),
        (3 * HOUR_MS, "kept", "b"),
    ):
        bucket.ms = ms
        bucket.expire()
        assert bucket.keys() == keys.split()
        assert [entry.key for entry in bucket.ask(BlobQuery.UPLOADS, count=9).uploads] == [*uploads]


def test_a_rule_aborts_only_the_uploads_that_pass_its_filter():
    tags = [{"name": "for", "value": "now"}]
    bucket = Bucket(rules=[{"tags": tags, "upload_gone_ms": 1}, {"size_min": 1, "upload_gone_ms": 1}])
    bucket.op(BlobOp.BEGIN_UPLOAD, key="tagged", about={"tags": tags})
    bucket.op(BlobOp.BEGIN_UPLOAD, key="kept")
    bucket.ms += 1
    bucket.expire()
    assert [upload.key for upload in bucket.ask(BlobQuery.UPLOADS, count=9).uploads] == ["kept"]


def test_the_completion_of_an_upload_that_began_before_the_floor_can_be_retried():
    bucket = Bucket()
    upload = {"key": "k", "upload": bucket.op(BlobOp.BEGIN_UPLOAD, key="k").upload}
    bucket.op(BlobOp.PUT_PART, **upload, parts=[{"number": 1, "etag": "00"}])
    bucket.ms += HOUR_MS
    completion = upload | {"parts": [{"number": 1, "etag": "00"}]}
    result = bucket.op(BlobOp.COMPLETE_UPLOAD, **completion)
    bucket.op(BlobOp.ADVANCE_FLOOR)
    assert bucket.try_op(BlobOp.COMPLETE_UPLOAD, **completion) == result
    bucket.op(BlobOp.ADVANCE_FLOOR, ms=bucket.ms + 1)
    assert bucket.try_op(BlobOp.COMPLETE_UPLOAD, **completion) is None


@pytest.mark.parametrize(
    "etags",
    [{}, {2: "00", 1: "00"}, {1: "00", 4: "00"}, {1: "ff"}, {2: "00", 3: "00"}],
    ids=["empty", "unordered", "missing part", "replaced part", "small part"],
)
def test_a_completion_with_a_wrong_list_stores_nothing_and_keeps_the_parts(etags):
    bucket = Bucket()
    upload = {"key": "k", "upload": bucket.op(BlobOp.BEGIN_UPLOAD, key="k").upload}
    for number, size in enumerate((PART_BYTES_MIN, 1, 1), start=1):
        body = {"name": f"1-{HOUR_MS:x}-{number}", "size": size}
        bucket.op(BlobOp.PUT_PART, **upload, parts=[{"number": number, "etag": "00", "size": size, "body": body}])
    parts = [{"number": number, "etag": etag} for number, etag in etags.items()]
    assert bucket.try_op(BlobOp.COMPLETE_UPLOAD, **upload, parts=parts) is None
    assert not bucket.keys()
    parts = [{"number": number, "etag": "00"} for number in (1, 2)]
    assert bucket.op(BlobOp.COMPLETE_UPLOAD, **upload, parts=parts).size == PART_BYTES_MIN + 1


def test_a_client_with_stale_settings_cannot_put_unencrypted_bytes_into_an_encrypted_bucket():
    put = {"key": "k", "size": 1, "bodies": [{"small": b"x", "size": 1, "name": f"1-{HOUR_MS:x}-1"}]}
    assert Bucket().try_op(BlobOp.PUT, **put) is not None
    assert Bucket(encrypted=True).try_op(BlobOp.PUT, **put) is None


def test_a_copy_does_not_bring_unencrypted_bytes_into_an_encrypted_bucket():
    bucket = Bucket()
    bucket.put("plain")
    bucket.op(BlobOp.CONFIGURE_BUCKET, fields=["encrypted"], settings={"encrypted": True})
    assert bucket.try_op(BlobOp.COPY, key="copy", source={"bucket": "b-1", "key": "plain"}) is None


def test_older_versions_expire_except_the_newest_and_a_lone_marker_expires_too():
    bucket = Bucket(versioning="Enabled", rules=[{"older_gone_ms": HOUR_MS, "older_kept": 1, "markers_gone": True}])
    for _ in range(4):
        bucket.put("k")
    bucket.ms += HOUR_MS
    bucket.expire()
    assert bucket.keys(versions=True) == ["k", "k"]
    bucket.delete("k")
    bucket.ms += HOUR_MS
    bucket.expire()
    assert bucket.keys(versions=True) == ["-k", "k"], "one older version stays"
    bucket.delete("k", bucket.ask(BlobQuery.LIST, versions=True, count=9).objects[1].version)
    bucket.expire()
    assert bucket.keys(versions=True) == []


def test_expiring_a_null_version_spares_the_marker_that_takes_its_id():
    bucket = Bucket(rules=[{"gone_ms": HOUR_MS, "older_gone_ms": HOUR_MS}])
    for versioning in ("Enabled", "Suspended"):
        bucket.put("k")
        bucket.op(BlobOp.CONFIGURE_BUCKET, fields=["versioning"], settings={"versioning": versioning})
    bucket.ms += HOUR_MS
    bucket.expire()
    assert bucket.keys(versions=True) == ["-k", "k"]


def test_expiration_in_a_versioned_bucket_adds_one_marker_per_key_across_steps(monkeypatch):
    monkeypatch.setattr("tenfold.node.engines.blob.expiration.VERSIONS_PER_STEP", 3)
    bucket = Bucket(versioning="Enabled", rules=[{"gone_ms": 1}])
    for number in range(8):
        bucket.put(str(number // 2))
    bucket.ms += 1
    assert bucket.expire() > 3
    for _ in range(2):
        assert not bucket.keys()
        assert bucket.keys(versions=True) == [entry for key in "0123" for entry in (f"-{key}", key, key)]
        bucket.expire()


def test_the_oldest_versions_expire_first_if_a_key_has_more_than_one_step_examines(monkeypatch):
    monkeypatch.setattr("tenfold.node.engines.blob.expiration.VERSIONS_PER_STEP", 3)
    bucket = Bucket(versioning="Enabled", rules=[{"older_gone_ms": 1, "older_kept": 1}])
    for _ in range(9):
        bucket.put("k")
    newest = [entry.version for entry in bucket.ask(BlobQuery.LIST, versions=True, count=2).objects]
    bucket.ms += 1
    for _ in range(9):
        bucket.expire()
    assert [entry.version for entry in bucket.ask(BlobQuery.LIST, versions=True, count=9).objects] == newest


def test_matching_events_for_a_queue_are_enqueued_in_the_same_commit():
    images = {"queue": "q", "events": ["s3:ObjectCreated:*", "s3:ObjectRemoved:*"], "prefix": "a", "suffix": ".jpg"}
    bucket = Bucket(notices=[images, {"queue": "other", "events": ["s3:LifecycleExpiration:*"]}])
    for key in ("a b.jpg", "b.jpg", "a.png"):
        bucket.put(key)
    bucket.delete("a b.jpg")
    bucket.delete("a b.jpg")
    records = [
        json.loads(QueueOp.FromString(op.body).body)["Records"][0] for op in bucket.world.unfinished_work().outbox
    ]
    assert [record["eventName"] for record in records] == ["ObjectCreated:Put", "ObjectRemoved:Delete"]
    assert {record["s3"]["object"]["key"] for record in records} == {"a+b.jpg"}
    first, second = (record["s3"]["object"]["sequencer"] for record in records)
    assert first < second


@pytest.mark.parametrize("partitions", [1, 4])
def test_all_events_of_a_key_go_to_one_partition_of_a_stream(partitions):
    bucket = Bucket(notices=[{"topic": "t", "partitions": partitions, "events": ["s3:ObjectCreated:Put"]}])
    for key in "aab":
        bucket.put(key)
    rows = [GroupOp.FromString(op.body).rows[0] for op in bucket.world.unfinished_work().outbox]
    expected = [(key, murmur2(key) % partitions) for key in (b"a", b"a", b"b")]
    assert [(row.name, row.partition) for row in rows] == expected
    stream = StoreWorld("stream")
    stream.leader.puts = []
    stream.run(*(GroupOp.FromString(op.body) for op in bucket.world.unfinished_work().outbox))
    appends = [StreamCommand.FromString(body).ops[0] for _, _, body in stream.leader.puts]
    assert [unpack(entry.data)[0].key for entry in appends] == [b"a", b"a", b"b"]
    assert len({key for _, key, _ in stream.leader.puts}) == 3, "of puts with the same key, only the last would be kept"


# -- garbage -----------------------------------------------------------------------------------------------------------

GRACE_MS = 24 * HOUR_MS


class Model(Bucket):
    """Three nodes, each a set of body names with a skewed clock, whose activities interleave at random."""

    def __init__(self, seed):
        super().__init__()
        self.rng = random.Random(seed)
        self.world.now_ms = 100 * HOUR_MS
        self.nodes = [set(), set(), set()]
        self.skew = [self.rng.randrange(-30, 30) * HOUR_MS for _ in self.nodes]
        self.steps = []  # the activities in progress, as generators that yield between their steps
        self.committed = 0
        self.committed_in_parts = 0
        self.swept = 0

    def store_body(self):
        """Put a new body on at least a majority of the nodes, and return its name."""
        node = self.rng.randrange(3)
        self.count += 1
        body = f"1-{max(1, self.world.now_ms + self.skew[node]):x}-{self.count}"
        for holder in self.rng.sample(range(3), self.rng.choice((2, 3))):
            self.nodes[holder].add(body)
            yield
        return body

    def upload(self):
        body = yield from self.store_body()
        key = str(self.rng.randrange(4))
        if self.try_op(BlobOp.PUT, key=key, size=1, bodies=[{"name": body, "size": 1}]) is not None:
            self.committed += 1

    def upload_in_parts(self):
        """Upload parts, possibly days apart and one of them twice. Then abort, or complete with one part left out."""
        upload = {"key": str(self.rng.randrange(4))}
        upload["upload"] = self.try_op(BlobOp.BEGIN_UPLOAD, **upload).upload
        for number in (1, 2, 1, 3):
            part = {"body": {"name": (yield from self.store_body()), "size": PART_BYTES_MIN}, "size": PART_BYTES_MIN}
            self.try_op(BlobOp.PUT_PART, **upload, parts=[{"number": number, "etag": "00", **part}])
            yield
        parts = [{"number": entry.number, "etag": "00"} for entry in self.ask(BlobQuery.PARTS, **upload, count=9).parts]
        if self.rng.random() < 0.2:
            self.try_op(BlobOp.ABORT_UPLOAD, **upload)
        elif self.try_op(BlobOp.COMPLETE_UPLOAD, **upload, parts=parts[:2]) is not None:
            self.committed_in_parts += 1

    def copy(self):
        source, key = (str(self.rng.randrange(4)) for _ in range(2))
        self.try_op(BlobOp.COPY, key=key, source={"bucket": "b-1", "key": source})
        yield

    def delete_one(self):
        self.try_op(BlobOp.DELETE, targets=[{"key": str(self.rng.randrange(4))}])
        yield

    def sweep(self):
        node = self.rng.randrange(3)
        self.try_op(BlobOp.ADVANCE_FLOOR, ms=max(0, self.world.now_ms + self.skew[node] - GRACE_MS))
        yield
        bodies = sorted(self.nodes[node])
        yield
        for body in self.ask(BlobQuery.GARBAGE, bodies=bodies).garbage:
            yield
            self.nodes[node].discard(body)
            self.swept += 1

    def repair_and_lose_disk(self):
        """Copy every body to every node, and only then wipe one disk."""
        for node in self.nodes:
            for other in self.nodes:
                node |= other
        self.nodes[self.rng.randrange(3)].clear()
        yield

    def rows(self, statement):
        return self.world.follower.reader(self.world.follower_view).sql(statement).fetchall()

    def check(self):
        needed = [BlobPart.FromString(part).body.name for (part,) in self.rows("SELECT part FROM part")]
        for (rest,) in self.rows("SELECT rest FROM object"):
            needed += [body.name for body in BlobObject.FromString(rest).bodies]
        for body in needed:
            assert any(body in node for node in self.nodes), f"{body} is needed and nowhere"

    def run(self, steps=400):
        rare_activities = (
            self.upload_in_parts,
            self.copy,
            self.delete_one,
            self.sweep,
            self.sweep,
            self.repair_and_lose_disk,
        )
        for _ in range(steps):
            self.world.now_ms += self.rng.choice((0, 1, HOUR_MS // 2, 3 * HOUR_MS))
            if len(self.steps) < 8:
                self.steps.append(self.rng.choice([self.upload] * 4 + [*rare_activities])())
            activity = self.rng.choice(self.steps)
            try:
                next(activity)
            except StopIteration:
                self.steps.remove(activity)
            self.check()


@pytest.mark.long
def test_a_referenced_body_is_never_swept():
    models = [Model(seed) for seed in range(15)]
    for model in models:
        model.run()
    counts = [sum(getattr(model, name) for model in models) for name in ("committed", "committed_in_parts", "swept")]
    assert all(count > minimum for count, minimum in zip(counts, (300, 30, 1000), strict=True)), counts


def test_zero_counts_are_pruned_in_batches(monkeypatch):
    """Without batches, the operation could exceed its time limit, and nothing would ever be swept again."""
    monkeypatch.setattr(references, "PRUNED_ROWS_MAX", 2)
    model = Model(0)
    bodies = [f"1-{number}-0" for number in range(1, 4)]
    for body in bodies:
        model.op(BlobOp.PUT, key="k", size=1, bodies=[{"name": body, "size": 1}])
    model.op(BlobOp.DELETE, targets=[{"key": "k"}])
    model.world.now_ms += HOUR_MS
    assert [model.op(BlobOp.ADVANCE_FLOOR, ms=GRACE_MS).has_more for _ in range(2)] == [True, False]
    assert not model.rows("SELECT * FROM need")
    assert model.ask(BlobQuery.GARBAGE, bodies=bodies).garbage == bodies


def test_the_parts_of_a_deleted_object_are_remembered_for_as_long_as_it_may_be_read():
    bucket = Bucket()
    bodies = ["1-1-1", "1-1-2"]
    bucket.op(BlobOp.PUT, key="k", bodies=[{"name": body} for body in bodies])
    bucket.delete("k")
    for hours, first_bodies in ((1, ["1-1-1", "1-1-1"]), (2, bodies)):
        bucket.world.now_ms += hours * HOUR_MS
        bucket.op(BlobOp.ADVANCE_FLOOR)
        assert bucket.ask(BlobQuery.GARBAGE, bodies=bodies).first_bodies == first_bodies


@pytest.mark.parametrize(
    ("bug", "first_seed"), [("late_uploads_are_taken", 18), ("copies_need_nothing", 62), ("uploads_are_garbage", 12)]
)
def test_the_model_detects_a_violation_of_each_garbage_collection_rule(bug, first_seed):
    """`first_seed` exposes the bug at once, unless the order of random draws has changed."""
    with inject_bug(getattr(bugs, bug)), pytest.raises(AssertionError, match="needed and nowhere"):
        for seed in (first_seed, *range(300)):
            Model(seed).run()


def test_a_key_that_is_recreated_in_one_commit_gets_a_higher_generation():
    cycle = [{"kind": BlobOp.PUT}, {"kind": BlobOp.CHECK}, {"kind": BlobOp.DELETE, "targets": [{"key": "a"}]}]
    results = (
        Bucket().world.txn(Txn(ops=[BlobStore.op("b", bucket="b-1", key="a", **step) for step in cycle * 2])).results
    )
    first, second = (BlobResult.FromString(result).object.generation for result in results[1::3])
    of_earlier_release = BlobObject(made_ms=1_800_000_000_000, age=-1)
    assert 0 < generation_of(of_earlier_release) < first < second < 2**53


def test_uploads_expire_in_batches(monkeypatch):
    monkeypatch.setattr("tenfold.node.engines.blob.multipart.UPLOADS_PER_STEP", 2)
    bucket = Bucket(rules=[{"prefix": "b/", "upload_gone_ms": 1}])
    for key in ("a", "a", "a", "b/", "b/", "b/c", "c"):
        bucket.op(BlobOp.BEGIN_UPLOAD, key=key)
    bucket.ms += HOUR_MS
    cursor = ""
    for has_more in (True, True, True, False):
        cursor = bucket.op(BlobOp.EXPIRE, upload=cursor).upload
        assert bool(cursor) == has_more
    assert [upload.key for upload in bucket.ask(BlobQuery.UPLOADS, count=9).uploads] == [*"aaac"]


def test_expiration_skips_to_each_prefix_that_has_a_rule(monkeypatch):
    monkeypatch.setattr("tenfold.node.engines.blob.expiration.VERSIONS_PER_STEP", 2)
    bucket = Bucket(rules=[{"prefix": prefix, "gone_ms": 1} for prefix in "db"])
    for key in ("a", "b", "b1", "b2", "c", "c1", "c2", "d", "e"):
        bucket.put(key)
    bucket.ms += HOUR_MS
    bucket.expire()
    assert bucket.keys() == ["a", "c", "c1", "c2", "e"]


def test_a_page_of_large_rows_ends_early(monkeypatch):
    monkeypatch.setattr("tenfold.node.engines.blob.listing.PAGE_BYTES_MAX", 1)
    bucket = Bucket()
    bucket.put("a")
    bucket.put("b")
    assert bucket.ask(BlobQuery.LIST, count=9).more
    assert (bucket.keys(), bucket.keys(after="a")) == (["a"], ["b"])


def test_no_version_id_or_generation_of_an_object_repeats_after_a_restore():
    bucket = Bucket(versioning="Enabled")
    versions = []
    for world in descendants(bucket.world):
        bucket.world = world
        bucket.put("key")
        versions.append(bucket.ask(BlobQuery.GET, key="key").object)
    assert len({stored.version for stored in versions}) == len({stored.generation for stored in versions}) == 5


def change_description(bucket, key):
    """Return the new metageneration."""
    bucket.op(BlobOp.SET_DESCRIPTION, key=key, about={"tags": [{"name": "changed", "value": "yes"}]})
    return metageneration_of(bucket.ask(BlobQuery.GET, key=key).object)


def test_no_metageneration_of_an_object_repeats_after_a_restore():
    bucket = Bucket()
    bucket.put("old")
    change_description(bucket, "old")
    issued = []
    for world in descendants(bucket.world):
        bucket.world = world
        assert metageneration_of(bucket.ask(BlobQuery.GET, key="old").object) == 2
        issued += [change_description(bucket, "old"), change_description(bucket, "old")]
        assert issued[-1] == issued[-2] + 1
        bucket.put("new")
        assert change_description(bucket, "new") == 2
    assert len(set(issued)) == len(issued)
