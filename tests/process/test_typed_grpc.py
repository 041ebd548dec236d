"""The typed gRPC services, called as a program in another language would: through reflection, without our client."""

import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import grpc
import pytest
from google.protobuf.descriptor import FieldDescriptor
from google.protobuf.descriptor_pool import DescriptorPool
from google.protobuf.message_factory import GetMessageClass
from grpc_reflection.v1alpha.proto_reflection_descriptor_database import ProtoReflectionDescriptorDatabase

from tenfold.client.sync import SyncClient
from tenfold.client.sync_cluster import SyncLocalCluster
from tenfold.cluster.ring.ring import shard_of
from tenfold.proto.gen import api_pb2
from tests.client.deliveries import entered

REPOSITORY = Path(__file__).parents[2]
TIMEOUT_S = 60


class Api:
    """Calls methods by name on one node, with the schemas that its reflection service returns."""

    def __init__(self, address, token=None):
        self.channel = grpc.insecure_channel(address)
        self.database = ProtoReflectionDescriptorDatabase(self.channel)
        self._pool = DescriptorPool(self.database)
        self._metadata = [("authorization", f"Bearer {token}")] if token else []

    def __call__(self, name, /, *streamed_requests, **fields):
        service, _, method_name = name.partition(".")
        method = self._pool.FindServiceByName(f"tenfold.api.v1.{service}").methods_by_name[method_name]
        request, response = GetMessageClass(method.input_type), GetMessageClass(method.output_type)
        kind = "_".join("stream" if flag else "unary" for flag in (method.client_streaming, method.server_streaming))
        call = getattr(self.channel, kind)(
            f"/tenfold.api.v1.{service}/{method_name}", request.SerializeToString, response.FromString
        )
        argument = (request(**part) for part in streamed_requests) if method.client_streaming else request(**fields)
        return call(argument, timeout=TIMEOUT_S, metadata=self._metadata)

    def refusal(self, name, /, *streamed_requests, **fields):
        """Return the status name and the message with which a call fails."""
        with pytest.raises(grpc.RpcError) as failure:
            response = self(name, *streamed_requests, **fields)
            next(response)  # A stream fails when it is read.
        return failure.value.code().name, failure.value.details()


@pytest.fixture(scope="module")
def cluster():
    """Yield a cluster in which no node has a replica of every shard."""
    with SyncLocalCluster(nodes=3, shards=3, replicas=1) as cluster:
        yield cluster


@pytest.fixture(scope="module")
def nodes(cluster):
    apis = [Api(address) for address in cluster.addresses.values()]
    yield apis
    for api in apis:
        api.channel.close()


@pytest.fixture(scope="module")
def native(cluster):
    with SyncClient.from_directory(cluster.layout.root, deadline_s=TIMEOUT_S) as client:
        yield client


def test_reflection_lists_only_the_public_services(nodes):
    services = [name for name in nodes[0].database.get_services() if name.startswith("tenfold.")]
    assert sorted(services) == [
        f"tenfold.api.v1.{name}" for name in ("Blobs", "Cache", "Keys", "Locks", "Queues", "Streams")
    ]


def test_the_schemas_compile_as_shipped(tmp_path):
    sources = sorted(path.name for path in (REPOSITORY / "proto").glob("*.proto"))
    protoc = [sys.executable, "-m", "grpc_tools.protoc", "-I.", f"--descriptor_set_out={tmp_path / 'all.pb'}"]
    subprocess.run([*protoc, *sources], cwd=REPOSITORY / "proto", check=True)
    assert b"tenfold.api.v1" in (tmp_path / "all.pb").read_bytes()


def test_any_node_answers_for_any_key(nodes, native):
    keys = [f"any/{number:02}" for number in range(12)]
    for number, key in enumerate(keys):
        version = nodes[number % 3]("Keys.Put", key=key, value=key.encode()).version
        assert {(reply.value, reply.version) for reply in (api("Keys.Get", key=key) for api in nodes)} == {
            (key.encode(), version)
        }
    assert native.kv.get("any/03").value == b"any/03"

    pages = [nodes[0]("Keys.Scan", prefix="any/", page_size=4)]
    while pages[-1].next_page_token:
        token = pages[-1].next_page_token
        pages.append(nodes[len(pages) % 3]("Keys.Scan", prefix="any/", page_size=4, page_token=token))
    assert [[entry.key for entry in page.entries] for page in pages] == [keys[:4], keys[4:8], keys[8:]]


def test_conditions_counters_and_bad_input(nodes):
    api = nodes[0]
    version = api("Keys.Put", key="once", value=b"1", if_version=0).version
    assert api.refusal("Keys.Put", key="once", value=b"2", if_version=0)[0] == "FAILED_PRECONDITION"
    assert api("Keys.Delete", key="once", if_version=version).found
    assert not api("Keys.Get", key="once").found
    assert [api("Keys.Increment", key="n", **fields).value for fields in ({}, {"delta": 0}, {"delta": -3})] == [
        1,
        1,
        -2,
    ]
    for method, fields, field in [
        ("Keys.Put", {}, "key"),
        ("Keys.Get", {"key": "k", "consistency": 9}, "consistency"),
        ("Keys.Scan", {"page_size": 1001}, "page_size"),
        ("Keys.Watch", {}, "target"),
        ("Locks.Release", {"name": "x"}, "token"),
        ("Queues.Acknowledge", {"queue": "q", "receipt": "x"}, "receipt"),
    ]:
        status, message = api.refusal(method, **fields)
        assert (status, message.partition(":")[0]) == ("INVALID_ARGUMENT", field)


def test_a_watch_resumes_on_another_node(nodes):
    watch = nodes[0]("Keys.Watch", prefix="watched/")
    assert next(watch).kind == 0
    nodes[1]("Keys.Put", key="watched/a", value=b"1")
    first = next(watch)
    watch.cancel()
    nodes[1]("Keys.Delete", key="watched/a")
    resumed = nodes[2]("Keys.Watch", prefix="watched/", resume_token=first.resume_token)
    _, second = next(resumed), next(resumed)
    resumed.cancel()
    assert [(event.kind, event.entry.key) for event in (first, second)] == [(1, "watched/a"), (2, "watched/a")]


def as_fields(message):
    return {field.name: value for field, value in message.ListFields()}


def test_a_lock_is_renewed_and_released_through_other_nodes(nodes):
    grant = as_fields(nodes[0]("Locks.Acquire", name="report", ttl_ms=60_000, owner="first"))
    assert nodes[0].refusal("Locks.Acquire", name="report")[0] == "FAILED_PRECONDITION"
    nodes[1]("Locks.Renew", **grant | {"ttl_ms": 600_000})
    (holder,) = nodes[2]("Locks.Inspect", name="report").holders
    assert (holder.owner, holder.token, holder.remaining_ms > 60_000) == ("first", grant["token"], True)
    assert nodes[2]("Locks.Release", **grant).was_held
    assert not nodes[2]("Locks.Release", **grant).was_held
    assert nodes[1].refusal("Locks.Renew", **grant)[0] == "FAILED_PRECONDITION"


def test_a_lock_expires_unless_its_caller_renews_it(nodes):
    first = nodes[0]("Locks.Acquire", name="expiring", ttl_ms=1000)
    second = nodes[1]("Locks.Acquire", name="expiring", ttl_ms=60_000, wait_ms=TIMEOUT_S * 1000)
    nodes[2]("Keys.Put", key="guarded", if_fence={"lock": "expiring", "token": second.token})
    stale_fence = {"lock": "expiring", "token": first.token}
    assert nodes[2].refusal("Keys.Put", key="guarded", if_fence=stale_fence)[0] == "FAILED_PRECONDITION"


@pytest.mark.parametrize(("method", "field"), [("Keys.Get", "key"), ("Keys.Scan", "prefix")])
def test_a_fenced_read_shuts_out_former_holders(nodes, native, method, field):
    key = next(key for key in "abcdefgh" if shard_of(key.encode(), 3) != shard_of(method.encode(), 3))
    read = {field: key, "consistency": "FENCED"}
    with native.lock.hold(method, ttl=60) as former:
        stale = {"lock": method, "token": former.token}
    with native.lock.hold(method, ttl=60) as held:
        nodes[0](method, **read, if_fence={"lock": method, "token": held.token})
    status, message = nodes[1].refusal("Keys.Put", key=key, if_fence=stale)
    assert status == "FAILED_PRECONDITION" and f"a later holder has used token {held.token}" in message
    assert nodes[2].refusal(method, **{field: key}, if_fence=stale)[0] == "FAILED_PRECONDITION"
    assert "if_fence: is required" in nodes[2].refusal(method, **read)[1]


def test_a_message_is_redelivered_until_it_is_acknowledged(nodes):
    nodes[0]("Queues.CreateQueue", queue="jobs", visibility_ms=600_000)
    sent = nodes[0]("Queues.Send", queue="jobs", body=b"resize")
    (first,) = nodes[1]("Queues.Receive", queue="jobs", wait_ms=20_000).messages
    assert nodes[2]("Queues.Extend", queue="jobs", receipt=first.receipt, hide_ms=700_000).was_current
    assert nodes[2]("Queues.Requeue", queue="jobs", receipt=first.receipt).was_current
    (second,) = nodes[0]("Queues.Receive", queue="jobs", wait_ms=20_000).messages
    assert (second.id, second.body, second.delivery_count) == (sent.id, b"resize", 2)
    assert not nodes[1]("Queues.Acknowledge", queue="jobs", receipt=first.receipt).was_current
    assert nodes[1]("Queues.Acknowledge", queue="jobs", receipt=second.receipt).was_current
    nodes[2]("Queues.DeleteQueue", queue="jobs")


def test_a_prefix_is_deleted_on_every_shard_and_entries_have_their_ttl(nodes, native):
    for number in range(9):
        nodes[0]("Keys.Put", key=f"swept/{number}", ttl_ms=600_000)
    nodes[0]("Keys.Put", key="swept")
    kept, *entries = nodes[1]("Keys.Scan", prefix="swept").entries
    assert kept.ttl_ms == 0
    assert all(500_000 < entry.ttl_ms <= 600_000 for entry in (*entries, nodes[2]("Keys.Get", key="swept/0")))
    assert nodes[2].refusal("Keys.DeletePrefix")[1].startswith("prefix: ")
    assert nodes[2]("Keys.DeletePrefix", prefix="swept/").count == 9
    assert native.kv.count("swept") == 1


def test_a_queue_is_changed_but_not_created_again(nodes, native):
    nodes[0]("Queues.CreateQueue", queue="settled", visibility_ms=5000)
    assert nodes[1].refusal("Queues.CreateQueue", queue="settled", visibility_ms=6000)[0] == "ALREADY_EXISTS"
    nodes[2]("Queues.ChangeQueue", queue="settled", max_receives=3, dead_letter_queue="failed")
    nodes[0]("Queues.CreateQueue", queue="settled")
    (state,) = native.queue.list("settled")
    assert (state.visibility, state.max_receives, state.dead_letters) == (5, 3, "failed")


def test_messages_are_sent_together_with_attributes(nodes, native):
    attributes = {"region": {"text": "north"}, "size": {"number": "12"}, "sum": {"data": b"\xff"}}
    ids = nodes[0]("Queues.SendMany", queue="labelled", bodies=[b"a", b"b"], attributes=attributes).ids
    (first,) = nodes[1]("Queues.Receive", queue="labelled").messages
    assert (first.id, {name: as_fields(value) for name, value in first.attributes.items()}) == (ids[0], attributes)
    second = native.queue.receive("labelled")
    assert (second.id, second.attributes) == (ids[1], {"region": "north", "size": 12, "sum": b"\xff"})


def test_a_former_holder_changes_no_queue_object_or_prefix(nodes, native):
    native.blob.create("fenced")
    name = {"bucket": "fenced", "key": "report"}

    def calls(token):
        fence = {"if_fence": {"lock": "everything", "token": token}}
        return [
            (["Queues.Send"], {"queue": "fenced"} | fence),
            (["Queues.SendMany"], {"queue": "fenced", "bodies": [b""]} | fence),
            (["Blobs.Upload", {"start": name | fence}], {}),
            (["Blobs.DeleteObjectIf"], name | fence),
            (["Keys.DeletePrefix"], {"prefix": "fenced/"} | fence),
        ]

    with native.lock.hold("everything", ttl=60) as former:
        stale_calls = calls(former.token)
    with native.lock.hold("everything", ttl=60) as held:
        for arguments, fields in calls(held.token):
            nodes[0](*arguments, **fields)
    native.blob.put(**name, data="kept")
    for arguments, fields in stale_calls:
        status, message = nodes[1].refusal(*arguments, **fields)
        assert status == "FAILED_PRECONDITION" and "token" in message, arguments
    assert (native.blob.get(**name), native.queue.list("fenced")[0].ready) == (b"kept", 2)


def test_records_keep_their_keys_headers_and_tombstones(nodes):
    nodes[0]("Streams.CreateTopic", topic="clicks", partitions=3)
    headers = [{"name": "via", "value": b"app"}]
    position = nodes[1]("Streams.Produce", topic="clicks", key=b"ann", value=b"", headers=headers)
    nodes[2]("Streams.Produce", topic="clicks", key=b"ann")
    page = nodes[0]("Streams.Fetch", topic="clicks", partition=position.partition, offset=position.offset)
    assert [(record.key, record.HasField("value")) for record in page.records] == [(b"ann", True), (b"ann", False)]
    assert ([as_fields(header) for header in page.records[0].headers], page.next_offset) == (headers, 2)
    partitions = nodes[1]("Streams.DescribeTopic", topic="clicks").partitions
    assert sorted(partition.end_offset for partition in partitions) == [0, 0, 2]
    nodes[2]("Streams.DeleteTopic", topic="clicks")


def test_an_object_larger_than_a_message_is_streamed_and_a_short_upload_stores_nothing(nodes, native):
    megabyte = os.urandom(1 << 20)
    nodes[0]("Blobs.CreateBucket", bucket="photos")
    start = {"bucket": "photos", "key": "big", "size": 5 << 20, "content_type": "image/png", "metadata": {"by": "ann"}}
    nodes[1]("Blobs.Upload", {"start": start}, *[{"data": megabyte}] * 5)
    for parts in (4, 6):
        status, message = nodes[1].refusal("Blobs.Upload", {"start": start}, *[{"data": bytes(1 << 20)}] * parts)
        assert (status, message.partition(":")[0]) == ("INVALID_ARGUMENT", "size")
    first, *rest = nodes[2]("Blobs.Download", bucket="photos", key="big")
    assert (first.info.content_type, dict(first.info.metadata)) == ("image/png", {"by": "ann"})
    assert b"".join(part.data for part in rest) == megabyte * 5 == native.blob.get("photos", "big")

    nodes[0]("Blobs.Upload", {"start": {"bucket": "photos", "key": "empty"}})
    page = nodes[0]("Blobs.ListObjects", bucket="photos", page_size=1)
    last = nodes[1]("Blobs.ListObjects", bucket="photos", page_size=1, page_token=page.next_page_token)
    assert ([info.key for info in (*page.objects, *last.objects)], last.next_page_token) == (["big", "empty"], "")
    for key in ("big", "empty"):
        nodes[0]("Blobs.DeleteObject", bucket="photos", key=key)
    assert nodes[0].refusal("Blobs.Download", bucket="photos", key="big")[1].startswith("NoSuchKey")
    nodes[0]("Blobs.DeleteBucket", bucket="photos")


def committed(api, topic, group):
    return {row.partition: row.offset for row in api("Streams.FetchOffsets", topic=topic, group=group).offsets}


def test_a_group_shares_its_offsets_with_python_consumers(nodes, native):
    for topic in ("orders", "orders-1"):
        native.stream.create(topic, partitions=2)
        for number in range(3):
            native.stream.produce(topic, str(number), partition=1)
    nodes[0]("Streams.CommitOffset", topic="orders-1", group="billing", partition=0, offset=0)
    assert committed(nodes[0], "orders", "billing") == {}
    commit = {"topic": "orders", "group": "billing", "partition": 1, "offset": 2}
    nodes[1]("Streams.CommitOffset", **commit)
    for change, message in [
        ({"offset": 4}, "offset: 4, must be 0 to 3"),
        ({"partition": 2}, "partition: 2, must be 0 to 1"),
        ({"group": ""}, "group: 0 bytes, must be 1 to 249 without NUL bytes"),
    ]:
        assert nodes[2].refusal("Streams.CommitOffset", **commit | change) == ("INVALID_ARGUMENT", message)
    for method in ("Streams.CommitOffset", "Streams.FetchOffsets"):
        assert nodes[2].refusal(method, topic="missing", group="billing")[0] == "FAILED_PRECONDITION"
    assert (committed(nodes[2], "orders", "billing"), committed(nodes[2], "orders", "other")) == ({1: 2}, {})
    values = []
    for delivery in native.stream.consume("orders", group="billing", idle=0.5):
        code, message = nodes[2].refusal("Streams.CommitOffset", **commit | {"offset": 3})
        assert code == "FAILED_PRECONDITION" and "is in use by" in message
        values.append(entered(delivery).value)
    assert values == [b"2"]
    assert committed(nodes[0], "orders", "billing")[1] == 3


@pytest.mark.parametrize("size", [100, 3 << 20], ids=["inline", "in files"])
def test_a_range_has_exactly_its_bytes(nodes, native, size):
    content = os.urandom(size)
    name = {"bucket": "ranges", "key": str(size)}
    native.blob.create("ranges")
    etag = native.blob.put(**name, data=content).etag
    for offset, length in [(0, 1), (7, size // 2), (7, 0), (size - 3, None), (size - 3, 2**64 - 1), (size, 5)]:
        first, *rest = nodes[1]("Blobs.DownloadRange", **name, offset=offset, length=length, if_etag=etag)
        assert (first.info.size, b"".join(part.data for part in rest)) == (size, content[offset:][:length])
    refusal = nodes[1].refusal("Blobs.DownloadRange", **name, offset=size + 1)
    assert refusal == ("INVALID_ARGUMENT", f"offset: {size + 1}, must be 0 to {size}")
    native.blob.put(**name, data="replaced")
    assert nodes[1].refusal("Blobs.DownloadRange", **name, offset=50, if_etag=etag)[0] == "FAILED_PRECONDITION"


def test_an_object_changes_only_if_its_condition_holds(nodes, native):
    native.blob.create("guarded")
    name = {"bucket": "guarded", "key": "state"}

    def upload(data, **condition):
        return "Blobs.UploadIf", {"start": name | {"size": len(data)}, "data": data, **condition}

    assert nodes[0].refusal(*upload(b"0", if_etag="*"))[0] == "FAILED_PRECONDITION"
    outdated = nodes[0](*upload(b"1", if_absent=True)).etag
    current = nodes[1](*upload(b"2", if_etag=f'"{outdated}"')).etag
    for condition in ({"if_absent": True}, {"if_etag": outdated}):
        assert nodes[2].refusal(*upload(b"3", **condition))[0] == "FAILED_PRECONDITION"
    for condition in ({}, {"if_etag": '""'}, {"if_absent": True, "if_etag": current}):
        assert nodes[2].refusal(*upload(b"3", **condition))[0] == "INVALID_ARGUMENT"
    assert nodes[2].refusal(*upload(b"3", if_etag=current), {"if_absent": True})[1].startswith("if_absent: is allowed")
    assert nodes[2].refusal("Blobs.DeleteObjectIf", **name, if_etag=outdated)[0] == "FAILED_PRECONDITION"
    assert nodes[2].refusal("Blobs.DeleteObjectIf", **name)[0] == "INVALID_ARGUMENT"
    assert native.blob.get(**name) == b"2"
    nodes[0]("Blobs.DeleteObjectIf", **name, if_etag=current)
    assert native.blob.get(**name) is None


@pytest.mark.parametrize("db", [0, 1, 15], ids=["durable", "bound", "in memory"])
def test_the_cache_has_the_values_of_the_python_client(nodes, native, db):
    nodes[0]("Cache.Put", key="typed", value=b"\xff", ttl_ms=600_000, db=db)
    assert native.cache.get("typed", db=db) == b"\xff"
    assert 500 < native.cache.run("TTL", "typed", db=db) <= 600
    native.cache.put("typed", b"", db=db)
    assert [as_fields(api("Cache.Get", key="typed", db=db)) for api in nodes] == [{"found": True}] * 3
    assert [api("Cache.Delete", key="typed", db=db).found for api in nodes] == [True, False, False]
    assert not nodes[1]("Cache.Get", key="typed", db=db).found


@pytest.mark.parametrize("db", [0, 15], ids=["durable", "in memory"])
def test_cached_keys_are_invalidated_by_prefix_and_by_tag(nodes, native, db):
    keys = [*(f"page/{number}" for number in range(8)), "kept"]
    for key in keys:
        nodes[0]("Cache.Put", key=key, value=b"1", db=db)
    native.cache.load("tagged", lambda: b"1", tags=["news"], db=db)
    assert nodes[1]("Cache.Invalidate", prefix="page/", db=db).count == 8
    assert nodes[2]("Cache.Invalidate", tag="news", db=db).count == 1
    assert [key for key in (*keys, "tagged") if native.cache.get(key, db=db)] == ["kept"]


def test_the_cache_names_the_field_that_a_database_refuses(nodes, native):
    native.cache.run("RPUSH", "list", "element")
    for method, fields, pattern in [
        ("Cache.Put", {}, "key: 0 bytes, must be 1 to 4096"),
        ("Cache.Get", {"key": "list"}, "key: WRONGTYPE"),
        ("Cache.Put", {"key": "k" * 4096, "db": 1}, "key: .* at most 40"),
        ("Cache.Put", {"key": "k", "value": bytes(2**20 + 1), "db": 1}, "value: .* at most 1048576"),
        ("Cache.Invalidate", {}, "prefix: .* exactly one"),
        ("Cache.Invalidate", {"prefix": "a", "tag": "b"}, "prefix: .* exactly one"),
    ]:
        status, message = nodes[0].refusal(method, **fields)
        assert status == "INVALID_ARGUMENT" and re.match(pattern, message), message


VALID_FIELDS = {
    **dict.fromkeys(("key", "name", "queue", "topic", "bucket"), "limits"),
    **{"receipt": "1.1.", "if_etag": "*", "lease": "1", "token": 1, "hide_ms": 1, "ttl_ms": 1000},
}
CHECKED_TOGETHER = {("Produce", "key"): "value"}
EXCESSIVE_VALUES = {
    FieldDescriptor.TYPE_UINT32: 2**32 - 1,
    FieldDescriptor.TYPE_UINT64: 2**64 - 1,
    FieldDescriptor.TYPE_STRING: "x" * 5000,
    FieldDescriptor.TYPE_BYTES: bytes(5 << 20),
}


def test_an_excessive_field_is_refused_by_its_name_or_is_harmless(nodes, native):
    """Every scalar field of every request is tried, so a new one cannot be forgotten."""
    native.stream.create("limits")
    native.blob.create("limits")
    native.blob.put("limits", "limits", "1")
    wrong_refusals = []
    methods = [method for service in api_pb2.DESCRIPTOR.services_by_name.values() for method in service.methods]
    for method in (method for method in methods if not method.client_streaming):
        service = method.containing_service.name
        defaults = VALID_FIELDS | ({"group": "limits", "key": b"limits"} if service == "Streams" else {})
        valid = {name: value for name, value in defaults.items() if name in method.input_type.fields_by_name}
        if method.name in ("Invalidate", "DeletePrefix"):
            valid = {"prefix": "limits"}
        elif method.name == "SendMany":
            valid["bodies"] = [b"limits"]
        elif method.name == "ChangeQueue":
            native.queue.create("limits")
        for field in (field for field in method.input_type.fields if field.type in EXCESSIVE_VALUES):
            value = [EXCESSIVE_VALUES[field.type]] if field.is_repeated else EXCESSIVE_VALUES[field.type]
            try:
                response = nodes[0](f"{service}.{method.name}", **valid | {field.name: value})
                if method.server_streaming:
                    next(response)
                    response.cancel()
            except grpc.RpcError as error:
                name = f"{field.name}[0]" if field.is_repeated else field.name
                named_first = CHECKED_TOGETHER.get((method.name, name), name)
                is_named = error.code().name == "INVALID_ARGUMENT" and error.details().startswith(f"{named_first}: ")
                if not is_named and error.code().name != "FAILED_PRECONDITION":
                    wrong_refusals.append(f"{method.name}.{field.name}: {error.code().name} {error.details()[:100]}")
    assert not wrong_refusals, "\n".join(wrong_refusals)


def test_offsets_conditions_and_the_cache_need_their_rights(cluster, native):
    native.stream.create("own-topic")
    credential = native.access.create(
        "partial", "read:stream:own-", "read:blob:pub/", "read:cache:r/", "admin:cache:w/"
    )
    api = Api(next(iter(cluster.addresses.values())), credential.token)
    with api.channel:
        api("Streams.CommitOffset", topic="own-topic", group="own-group")
        assert committed(api, "own-topic", "own-group") == {0: 0}
        api("Cache.Put", key="w/1")
        assert not api("Cache.Get", key="r/1").found
        for method, fields in [
            ("Streams.CommitOffset", {"topic": "own-topic", "group": "other"}),
            ("Streams.CommitOffset", {"topic": "other", "group": "own-group"}),
            ("Streams.FetchOffsets", {"topic": "own-topic", "group": "other"}),
            ("Blobs.DownloadRange", {"bucket": "other", "key": "a"}),
            ("Blobs.DeleteObjectIf", {"bucket": "pub", "key": "a", "if_etag": "*"}),
            ("Cache.Get", {"key": "other"}),
            ("Cache.Put", {"key": "r/1"}),
            ("Cache.Delete", {"key": "r/1"}),
            ("Cache.Invalidate", {"prefix": "w/"}),
            ("Cache.Invalidate", {"tag": "w/"}),
        ]:
            assert api.refusal(method, **fields)[0] == "PERMISSION_DENIED", method
        upload = {"start": {"bucket": "pub", "key": "a"}, "if_absent": True}
        assert api.refusal("Blobs.UploadIf", upload)[0] == "PERMISSION_DENIED"


def test_a_fault_rule_hits_the_cache(cluster, nodes):
    with cluster.faults.lose_reply("native", op="cache.put", first=1):
        assert nodes[0].refusal("Cache.Put", key="lost", value=b"1")[0] == "UNKNOWN"
    assert nodes[0]("Cache.Get", key="lost").value == b"1"


def test_a_lost_reply_reaches_the_caller_after_the_write_took_effect(cluster, nodes):
    with cluster.faults.lose_reply("native", op="kv.increment", first=1):
        assert nodes[0].refusal("Keys.Increment", key="lost")[0] == "UNKNOWN"
    assert nodes[0]("Keys.Get", key="lost").value == b"1"


def test_a_named_credential_has_only_its_rights_until_it_is_revoked(cluster, nodes, native):
    credential = native.access.create("typed", "read:kv", "write:kv:mine/", "admin:queue:mine-", "write:blob:pub/a/")
    native.kv.put("{postgres}/secret", "private")
    nodes[0]("Blobs.CreateBucket", bucket="pub")
    api = Api(next(iter(cluster.addresses.values())), credential.token)
    with api.channel:
        api("Keys.Put", key="mine/1", value=b"1")
        api("Blobs.Upload", {"start": {"bucket": "pub", "key": "a/1"}})
        keys = [entry.key for entry in api("Keys.Scan", page_size=1000).entries]
        assert "mine/1" in keys and "{postgres}/secret" not in keys
        for method, fields in [
            ("Keys.Put", {"key": "other"}),
            ("Keys.Get", {"key": "{postgres}/secret"}),
            ("Keys.Put", {"key": "mine/2", "if_fence": {"lock": "report", "token": 2**60}}),
            ("Keys.Get", {"key": "mine/2", "if_fence": {"lock": "report", "token": 2**60}}),
            ("Keys.Scan", {"prefix": "mine/", "if_fence": {"lock": "report", "token": 2**60}}),
            ("Locks.Acquire", {"name": "mine/1"}),
            ("Queues.CreateQueue", {"queue": "mine-1", "max_receives": 1, "dead_letter_queue": "other"}),
            ("Streams.Fetch", {"topic": "mine-1"}),
            ("Blobs.ListObjects", {"bucket": "pub"}),
            ("Blobs.Download", {"bucket": "pub", "key": "b/1"}),
        ]:
            assert api.refusal(method, **fields)[0] == "PERMISSION_DENIED", method
        assert api.refusal("Blobs.Upload", {"start": {"bucket": "pub", "key": "b/1"}})[0] == "PERMISSION_DENIED"

        watch = api("Keys.Watch", prefix="mine/")
        next(watch)
        native.access.revoke("typed")
        native.kv.put("mine/after", "1")
        with pytest.raises(grpc.RpcError):
            next(watch)
        assert api.refusal("Keys.Get", key="mine/1")[0] == "UNAUTHENTICATED"


@pytest.mark.skipif(shutil.which("grpcurl") is None, reason="grpcurl is not installed")
def test_the_grpcurl_commands_of_the_manual_run(cluster):
    (script,) = re.findall(
        r"```sh\n(grpcurl -plaintext.*?)```", (REPOSITORY / "docs/services/grpc.md").read_text(), re.DOTALL
    )
    environment = os.environ | {"ADDRESS": next(iter(cluster.addresses.values()))}
    output = subprocess.run(["bash", "-ec", script], env=environment, capture_output=True, text=True, check=True).stdout
    assert "tenfold.api.v1.Keys" in output
    assert '"value": "aGVsbG8="' in output
