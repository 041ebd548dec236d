"""DynamoDB requests get the responses and errors that AWS gives."""

import uuid

import pytest

from tenfold.cluster.errors import TenfoldError
from tenfold.extensions.items.client import Items
from tenfold.extensions.items.engine.tables import RETENTION_MS
from tests.extensions.aws.protocols.aws_examples import KEY, PROVISIONED, STREAM, TABLE_ARN, index, table
from tests.extensions.aws.protocols.aws_world import Endpoint, definitions, key_schema, strings

SHOP = {"TableName": "shop"}
ON_DEMAND = {"BillingMode": "PAY_PER_REQUEST"}
ITEM_BYTES_MAX = 400 * 1024


@pytest.fixture
async def db():
    endpoint = Endpoint(shards=2)
    local = {"LocalSecondaryIndexes": [index("local", "p", "brand")]}
    await endpoint.call("CreateTable", **table("shop", {}, **ON_DEMAND, **STREAM, **local))
    yield endpoint
    await endpoint.close()


async def describe(db, name="shop"):
    return (await db.call("DescribeTable", TableName=name))["Table"]


def sized(size, **attributes):
    """Return an item of exactly this size."""
    attributes = {"p": "a", "c": "1", "fill": ""} | attributes
    return strings(**attributes | {"fill": "x" * (size - sum(len(name + value) for name, value in attributes.items()))})


def query(condition="p = :v", value="a", **more):
    return "Query", SHOP | {
        "KeyConditionExpression": condition,
        "ExpressionAttributeValues": {":v": {"S": value}},
    } | more


def create(**more):
    return "CreateTable", table("new", {}, **ON_DEMAND) | more


def index_change(*updates, **more):
    return "UpdateTable", SHOP | {"GlobalSecondaryIndexUpdates": list(updates)} | more


TWICE = index("by-brand", "brand") | {"Projection": {"ProjectionType": "INCLUDE", "NonKeyAttributes": ["a", "a"]}}
NO_SORT_KEY = {"KeySchema": key_schema("p"), "LocalSecondaryIndexes": [index("local", "p", "c")]}
GET = {"Get": SHOP | {"Key": KEY}}
ABSENT = {"TableName": "absent"}
UNUSED_NAME = {"ExpressionAttributeNames": {"#spare": "a"}}
REFUSALS = [
    (("TransactWriteItems", {"TransactItems": [{"Delete": SHOP | {"Key": KEY | strings(p="")}}]}), "empty string"),
    (("TransactWriteItems", {"TransactItems": [{"Delete": ABSENT | {"Key": KEY} | UNUSED_NAME}]}), "AttributeNames"),
    (("BatchGetItem", {"RequestItems": {"absent": {"Keys": [KEY]} | UNUSED_NAME}}), "AttributeNames"),
    (("GetItem", ABSENT | {"Key": KEY} | UNUSED_NAME), "AttributeNames"),
    (("DeleteItem", ABSENT | {"Key": KEY} | UNUSED_NAME), "AttributeNames"),
    (query(**ABSENT, **UNUSED_NAME), "AttributeNames"),
    (query(FilterExpression="contains(c, :v)"), "Primary key attribute: c"),
    (query(FilterExpression="NOT size(#k) IN (price)", ExpressionAttributeNames={"#k": "p"}), "attribute: p"),
    (query("brand = :v", IndexName="by-brand", FilterExpression="brand = :v"), "Primary key attribute: brand"),
    (query("brand = :v", IndexName="by-brand", FilterExpression="colour = :v"), "does not project"),
    (query(value=""), "empty string"),
    (query(value="x" * 5000), "2048"),
    (query("p = :v AND c > :v", ExclusiveStartKey=KEY), "starting key"),
    (query(ExclusiveStartKey={}), "starting key"),
    (query(ExpressionAttributeNames={}), "ExpressionAttributeNames"),
    (
        ("DeleteItem", SHOP | {"Key": KEY, "ExpressionAttributeValues": {}}),
        "ExpressionAttributeValues must not be empty",
    ),
    (("GetItem", SHOP | {"Key": KEY, "ProjectionExpression": "a" + ".b" * 32}), "nesting levels"),
    (("GetItem", {"TableName": "no!", "Key": KEY}), "TableName"),
    (("PutItem", SHOP | {"Item": KEY | {"": {"S": "x"}}}), "Empty attribute name"),
    (("PutItem", SHOP | {"Item": KEY | {"x" * 65_536: {"S": "x"}}}), "65535"),
    (("PutItem", SHOP | {"Item": KEY, "ReturnValues": "ALL_NEW"}), "ReturnValues"),
    (("PutItem", SHOP | {"Item": KEY, "ReturnConsumedCapacity": "ALL"}), "ReturnConsumedCapacity"),
    (("PutItem", SHOP | {"Item": sized(ITEM_BYTES_MAX + 1)}), "Item size has exceeded"),
    (("BatchWriteItem", {"RequestItems": {"shop": []}}), "RequestItems.shop"),
    (("TransactGetItems", {"TransactItems": [GET, GET]}), "multiple operations on one item"),
    (create(BillingMode=None), "ProvisionedThroughput must be specified for the table"),
    (create(BillingMode=None, **PROVISIONED), "ProvisionedThroughput must be specified for index by-brand"),
    (create(**PROVISIONED), "Neither ReadCapacityUnits nor WriteCapacityUnits"),
    (create(GlobalSecondaryIndexes=[index("by-brand", "brand") | PROVISIONED]), "cannot be specified for index"),
    (create(AttributeDefinitions=definitions("p", "c", "brand", "p")), "Duplicate AttributeName: p"),
    (create(GlobalSecondaryIndexes=[TWICE]), "Duplicate name in NonKeyAttributes"),
    (create(GlobalSecondaryIndexes=[]), "GlobalSecondaryIndexes"),
    (create(**NO_SORT_KEY), "does not have a range key"),
    (create(StreamSpecification={"StreamEnabled": False, "StreamViewType": "KEYS_ONLY"}), "StreamViewType cannot"),
    (create(Tags=[{"Key": "a", "Value": "<>"}]), "may only contain"),
    (("UpdateTable", SHOP | PROVISIONED), "Neither ReadCapacityUnits"),
    (("UpdateTable", SHOP | PROVISIONED | {"BillingMode": "PROVISIONED"}), "must be specified for index by-brand"),
    (index_change({"Create": index("other", "brand")}), "AttributeDefinitions"),
    (index_change({}), "exactly one of"),
    (("TagResource", {"ResourceArn": f"{TABLE_ARN}/index/local", "Tags": [{"Key": "a", "Value": ""}]}), "ResourceArn"),
    (("DescribeStream", {"StreamArn": "x" * 40}), "StreamArn"),
    (("GetRecords", {"ShardIterator": f"{TABLE_ARN}/stream/x|99|0"}), "ShardIterator"),
    (("GetRecords", {"ShardIterator": f"{TABLE_ARN}/stream/x|1|{2**63}"}), "ShardIterator"),
]


async def test_what_aws_refuses_is_refused_and_changes_nothing(db):
    before = await describe(db)
    for (operation, parameters), expected in REFUSALS:
        refusal = await db.refusal(operation, **parameters)
        assert refusal.startswith("ValidationException") and expected in refusal, (operation, refusal)
    operation, parameters = index_change({"Delete": {"IndexName": "by-brand"}}, {"Create": index("other", "brand")})
    assert "LimitExceededException" in await db.refusal(operation, **parameters)
    assert await describe(db) == before and await db.call("ListTables") == {"TableNames": ["shop"]}


async def test_a_filter_may_use_the_tables_key_in_a_scan_or_in_a_query_of_an_index(db):
    await db.call("PutItem", **SHOP, Item=KEY | strings(brand="a"))
    _, by_brand = query("brand = :v", IndexName="by-brand", FilterExpression="p = :v")
    assert (await db.call("Query", **by_brand))["Count"] == 1
    assert (await db.call("Scan", **by_brand | {"KeyConditionExpression": None, "IndexName": None}))["Count"] == 1


async def test_a_query_of_a_table_without_a_sort_key_has_one_page(db):
    await db.client.items.create("plain", partition="p")
    await db.call("PutItem", TableName="plain", Item=KEY)
    _, request = query(TableName="plain", Limit=1)
    assert "LastEvaluatedKey" not in await db.call("Query", **request)
    assert "cannot be restarted" in await db.refusal("Query", **request, ExclusiveStartKey=strings(p="a"))


async def test_the_native_client_keeps_its_own_rules(db):
    await db.client.items.create("own", partition="p", indexes={"by-c": "p,c"})  # a local index, but no sort key
    native = db.client.items.table("own")
    await native.put({"p": "a", "c": "1", "": "unnamed"})
    assert [item[""] async for item in native.query("a", when="p = :p", p="a")] == ["unnamed"]
    assert (await describe(db, "own"))["LocalSecondaryIndexes"][0]["ItemCount"] == 1


async def test_an_oversized_item_refuses_its_whole_batch_instead_of_staying_unprocessed(db):
    await db.call("PutItem", **SHOP, Item=sized(ITEM_BYTES_MAX))
    numbers = strings(p="c", c="1") | {"n": {"L": [{"N": "1234567890" * 3}] * 30_000}}
    writes = [{"PutRequest": {"Item": item}} for item in (strings(p="b", c="1"), numbers)]
    assert "Item size has exceeded" in await db.refusal("BatchWriteItem", RequestItems={"shop": writes})
    assert (await describe(db))["ItemCount"] == 1


async def test_a_huge_item_is_refused_before_its_values_are_parsed(db, monkeypatch):
    monkeypatch.delattr("tenfold.extensions.dynamodb.protocols.dynamodb.writes.normalize_value")
    item = KEY | {"readings": {"L": [{"N": "1"}] * 150_000}}
    assert "Item size has exceeded" in await db.refusal("PutItem", **SHOP, Item=item)


async def test_a_batch_get_returns_what_does_not_fit_as_unprocessed(db, monkeypatch):
    monkeypatch.setattr("tenfold.extensions.dynamodb.protocols.dynamodb.reads.BATCH_GET_BYTES_MAX", 200)
    keys = [strings(p="a", c=sort) for sort in "123"]
    for sort in "123":
        await db.call("PutItem", **SHOP, Item=sized(100, c=sort))
    response = await db.call("BatchGetItem", RequestItems={"shop": {"Keys": keys, "ConsistentRead": True}})
    assert len(response["Responses"]["shop"]) == 2
    assert response["UnprocessedKeys"] == {"shop": {"Keys": keys[2:], "ConsistentRead": True}}


async def test_consumed_capacity_follows_item_sizes_and_indexes(db):
    async def units(operation, detail="TOTAL", **parameters):
        return (await db.call(operation, ReturnConsumedCapacity=detail, **parameters))["ConsumedCapacity"]

    assert await units("PutItem", **SHOP, Item=sized(4096)) == SHOP | {"CapacityUnits": 4}
    assert (await units("GetItem", **SHOP, Key=KEY))["CapacityUnits"] == 0.5
    assert (await units("Query", **query(ConsistentRead=True)[1]))["CapacityUnits"] == 1
    assert await units("PutItem", "INDEXES", **SHOP, Item=sized(4097, brand="a")) == SHOP | {
        "CapacityUnits": 7,
        "Table": {"CapacityUnits": 5},
        "GlobalSecondaryIndexes": {"by-brand": {"CapacityUnits": 1}},
        "LocalSecondaryIndexes": {"local": {"CapacityUnits": 1}},
    }
    assert (await units("TransactGetItems", TransactItems=[GET]))[0]["ReadCapacityUnits"] == 4
    assert (await units("UpdateItem", **SHOP, Key=KEY, UpdateExpression="REMOVE fill"))["CapacityUnits"] == 5
    assert (await units("UpdateItem", **SHOP, Key=KEY, UpdateExpression="SET brand = c"))["CapacityUnits"] == 5
    puts = [{"Put": SHOP | {"Item": strings(p=name, c="2")}} for name in "abcd"]
    assert await units("TransactWriteItems", TransactItems=puts) == [
        SHOP | {"CapacityUnits": 8, "WriteCapacityUnits": 8}
    ]


async def test_a_description_has_what_infrastructure_tools_wait_for(db):
    await db.call("PutItem", TableName=TABLE_ARN.replace("us-east-1", "eu-west-1"), Item=KEY | strings(brand="a"))
    description = (await db.call("UpdateTable", **SHOP, **ON_DEMAND))["TableDescription"]
    (by_brand,) = description["GlobalSecondaryIndexes"]
    assert description["WarmThroughput"]["Status"] == by_brand["WarmThroughput"]["Status"] == "ACTIVE"
    assert (by_brand["IndexArn"], by_brand["ItemCount"]) == (f"{TABLE_ARN}/index/by-brand", 1)
    assert uuid.UUID(description["TableId"]) and description["DeletionProtectionEnabled"] is False


async def test_a_change_of_billing_mode_changes_the_throughput_of_table_and_indexes(db):
    _, request = index_change({"Update": {"IndexName": "by-brand"} | PROVISIONED}, **PROVISIONED)
    for change, units in ((request | {"BillingMode": "PROVISIONED"}, 5), (SHOP | ON_DEMAND, 0)):
        description = (await db.call("UpdateTable", **change))["TableDescription"]
        for resource in (description, *description["GlobalSecondaryIndexes"]):
            assert resource["ProvisionedThroughput"]["ReadCapacityUnits"] == units


async def test_a_deleted_index_is_refused_by_clients_that_still_know_it(db, monkeypatch):
    monkeypatch.setattr("tenfold.extensions.items.client.SCHEMA_CACHE_S", 1000)
    other_node, native = Endpoint(), Items(db.shards)
    other_node.dynamodb._items = Items(db.shards)
    await db.call("PutItem", **SHOP, Item=KEY | strings(brand="a"))
    _, by_brand = query("brand = :v", IndexName="by-brand")
    await native.schema("shop")
    assert (await other_node.call("Query", **by_brand))["Count"] == 1
    _, deletion = index_change({"Delete": {"IndexName": "by-brand"}})
    await db.call("UpdateTable", **deletion)
    with pytest.raises(TenfoldError, match="does not have the specified index: by-brand"):
        await anext(native.table("shop").query("a", index="by-brand"))
    _, creation = index_change({"Create": index("by-brand", "brand")}, AttributeDefinitions=definitions("brand"))
    await db.call("UpdateTable", **creation)
    assert (await other_node.call("Query", **by_brand))["Count"] == 1
    await db.call("UpdateTable", **deletion)
    assert "does not have the specified index" in await other_node.refusal("Query", **by_brand)


async def test_a_stream_is_read_from_the_starting_numbers_that_it_had_while_empty(db):
    stream = {"StreamArn": (await describe(db))["LatestStreamArn"]}
    first_page = (await db.call("DescribeStream", **stream, Limit=1))["StreamDescription"]
    second_page = await db.call("DescribeStream", **stream, ExclusiveStartShardId=first_page["LastEvaluatedShardId"])
    await db.call("CreateTable", **table("busy", {}, **ON_DEMAND, **STREAM))
    for name in ("busy", "shop"):
        for partition in "abcdef":
            await db.call("PutItem", TableName=name, Item=strings(p=partition, c="1"))
    records = []
    for shard in first_page["Shards"] + second_page["StreamDescription"]["Shards"]:
        start = {"ShardId": shard["ShardId"], "SequenceNumber": shard["SequenceNumberRange"]["StartingSequenceNumber"]}
        iterator = await db.call("GetShardIterator", **stream, **start, ShardIteratorType="AT_SEQUENCE_NUMBER")
        records += (await db.call("GetRecords", **iterator))["Records"]
        refusal = await db.refusal("GetShardIterator", **stream, **start, ShardIteratorType="LATEST")
        assert "SequenceNumber cannot be specified" in refusal
    assert len(records) == 6 and {record["dynamodb"]["SizeBytes"] for record in records} == {8}


async def test_stream_records_of_different_shards_have_different_ids(db):
    stream, ids = {"StreamArn": (await describe(db))["LatestStreamArn"]}, set()
    for partition in "abcdef":
        await db.call("PutItem", **SHOP, Item=strings(p=partition, c="1"))
    for shard in (await db.call("DescribeStream", **stream))["StreamDescription"]["Shards"]:
        iterator = await db.call(
            "GetShardIterator", **stream, ShardId=shard["ShardId"], ShardIteratorType="TRIM_HORIZON"
        )
        ids |= {record["eventID"] for record in (await db.call("GetRecords", **iterator))["Records"]}
    assert len(ids) == 6


async def test_a_new_stream_has_its_own_view_and_is_listed_before_the_old_one(db):
    old = (await describe(db))["LatestStreamArn"]
    await db.call("UpdateTable", **SHOP, StreamSpecification={"StreamEnabled": False})
    await db.call("UpdateTable", **SHOP, StreamSpecification={"StreamEnabled": True, "StreamViewType": "OLD_IMAGE"})
    description = await describe(db)
    assert description["StreamSpecification"]["StreamViewType"] == "OLD_IMAGE"
    listed = [stream["StreamArn"] for stream in (await db.call("ListStreams", **SHOP))["Streams"]]
    assert listed == [description["LatestStreamArn"], old]


async def test_the_stream_of_a_deleted_table_is_disabled_and_readable_for_a_day(db, monkeypatch):
    monkeypatch.setattr("tenfold.extensions.items.client.SCHEMA_CACHE_S", 0)
    monkeypatch.setattr("tenfold.extensions.items.engine.dropped_tables.PAGE_DESCRIPTIONS", 1)
    stream = {"StreamArn": (await describe(db))["LatestStreamArn"]}
    for partition in "abc":
        await db.call("PutItem", **SHOP, Item=strings(p=partition, c="1"))
    await db.call("DeleteTable", **SHOP)
    successor = (await db.call("CreateTable", **table("shop", {}, **ON_DEMAND, **STREAM)))["TableDescription"]
    await db.call("PutItem", **SHOP, Item=strings(p="d", c="1"))
    await db.call("DeleteTable", **SHOP)

    for selection in (SHOP, {}):
        listed = [entry["StreamArn"] for entry in (await db.call("ListStreams", **selection))["Streams"]]
        assert listed == [successor["LatestStreamArn"], stream["StreamArn"]]
    description = (await db.call("DescribeStream", **stream))["StreamDescription"]
    partitions = []
    for shard in description["Shards"]:
        page = await db.call("GetShardIterator", **stream, ShardId=shard["ShardId"], ShardIteratorType="TRIM_HORIZON")
        iterator = page["ShardIterator"]
        while iterator:
            page = await db.call("GetRecords", ShardIterator=iterator)
            partitions += [record["dynamodb"]["Keys"]["p"]["S"] for record in page["Records"]]
            iterator = page.get("NextShardIterator")
    assert (description["StreamStatus"], sorted(partitions)) == ("DISABLED", ["a", "b", "c"])

    for world in db.shards.worlds.values():
        world.now_ms += RETENTION_MS + 1
    assert "ResourceNotFoundException" in await db.refusal("DescribeStream", **stream)
    assert (await db.call("ListStreams"))["Streams"] == []


async def test_a_condition_may_be_nested_as_deeply_as_boto3_builds_it(db):
    condition = "#n = :other"
    for value in [":other"] * 148 + [":price"]:
        condition = f"({condition} OR #n = {value})"
    await db.call("PutItem", **SHOP, Item=KEY | strings(price="low"))
    placeholders = {"ExpressionAttributeNames": {"#n": "price"}}
    placeholders["ExpressionAttributeValues"] = {":other": {"S": "high"}, ":price": {"S": "low"}}
    for expression, count in ((condition, 1), (f"NOT {condition}", 0)):
        assert (await db.call("Scan", **SHOP, FilterExpression=expression, **placeholders))["Count"] == count
