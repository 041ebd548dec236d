"""The items store: expressions, rejections, indexes and storage."""

import copy
import json
import re
import time
from ast import literal_eval
from base64 import b64encode
from contextlib import nullcontext
from pathlib import Path

import pytest

from tenfold.cluster.errors import Code, TenfoldError
from tenfold.extensions.items.attribute_values import encode_key, normalize_value
from tenfold.extensions.items.engine.expressions import apply_update, evaluate_condition, project
from tenfold.extensions.items.engine.grammar import parse_expression
from tenfold.extensions.items.engine.store import Store
from tenfold.node.engines.two_phase_commit.participant import DECISION_RETENTION_MS
from tenfold.proto.gen.items_pb2 import ItemAnswer, ItemIndex, ItemOp, ItemQuery, ItemResult
from tenfold.proto.gen.txn_pb2 import Txn, TxnCommand, TxnOp, TxnResults
from tests.node.engines.database.store_world import StoreWorld

SECTIONS = (Path(__file__).parent / "expressions.txt").read_text().split("\n\n")[1:]


def to_dynamodb(value):
    """Convert to DynamoDB's JSON, independently of `encode_value`."""
    match value:
        case None:
            return {"NULL": True}
        case bool():
            return {"BOOL": value}
        case dict():
            return {"M": {name: to_dynamodb(member) for name, member in value.items()}}
        case list():
            return {"L": [to_dynamodb(member) for member in value]}
        case set():
            elements = [to_dynamodb(member) for member in value]
            return normalize_value({kind + "S": [member[kind] for member in elements] for kind in elements[0]})
        case bytes():
            return {"B": b64encode(value).decode()}
    return {"S" if isinstance(value, str) else "N": str(value)}


def parse_fixture(line):
    """Parse the line of the item or of the placeholders."""
    values = literal_eval(line.partition(" ")[2])
    return {name: value if name[0] == "#" else to_dynamodb(value) for name, value in values.items()}


def expression_cases():
    """Yield the kind, the text and the expected outcome of each row."""
    for section in SECTIONS[1:]:
        heading, *rows = section.splitlines()
        for row in rows:
            yield heading.partition(":")[0], *row.split(" -> ")


ITEM, PLACEHOLDERS = map(parse_fixture, SECTIONS[0].splitlines())


@pytest.mark.parametrize(("kind", "text", "expected"), list(expression_cases()))
def test_expressions_behave_as_dynamodb_documents(kind, text, expected):
    after = copy.deepcopy(ITEM)
    with pytest.raises(TenfoldError, match=re.escape(expected[2:])) if expected[0] == "!" else nullcontext():
        tree = parse_expression(kind, text).validate(PLACEHOLDERS)
        if kind == "condition":
            assert evaluate_condition(tree, ITEM, PLACEHOLDERS) is literal_eval(expected)
        elif kind == "projection":
            assert {"M": project(tree, ITEM, PLACEHOLDERS)} == to_dynamodb(literal_eval(expected))
        else:
            apply_update(tree, ITEM, after, PLACEHOLDERS)
            changed = literal_eval(expected).items()
            updated = ITEM | {name: to_dynamodb(value) for name, value in changed if value is not ...}
            assert after == {name: value for name, value in updated.items() if (name, ...) not in changed}


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("NOT " * 300 + "n = :5", "operators"),
        ("size(" * 200 + "n", "is nested more than"),
        (" OR ".join(["n = :5"] * 200), "operators"),
        (f"n IN ({', '.join([':5'] * 101)})", "too many operands; number of operands: 101"),
    ],
)
def test_expressions_have_limits(text, message):
    with pytest.raises(TenfoldError, match=message):
        parse_expression("condition", text).validate(PLACEHOLDERS)


def test_numbers_are_exact_and_encoded_keys_sort_like_values():
    assert normalize_value({"N": "1.500e1"}) == normalize_value({"N": "15"}) == {"N": "15"}
    for bad in ("1" * 39, "1E126", "1E-131", "NaN", "1_0", ""):
        with pytest.raises(TenfoldError):
            normalize_value({"N": bad})
    numbers = ["-1E125", "-20", "-3", "-2.5", "-1E-130", "0", "1E-130", "0.3", "2", "2.01", "19", "1E125"]
    keys = [encode_key(normalize_value({"N": value})) for value in numbers]
    assert keys == sorted(keys) and len(set(keys)) == len(keys)
    texts = [encode_key({"S": value}) for value in ("", "a", "a\0", "a\0b", "a\1", "ab", "b")]
    assert texts == sorted(texts)


@pytest.fixture
def world():
    return StoreWorld("items")


def put(document, **fields):
    sort = document["id"]["S"].encode()
    return ItemOp(kind=ItemOp.PUT, table="t", sort=sort, document=json.dumps(document).encode(), **fields)


def run_ok(world, *ops):
    result = world.run(*ops)
    assert not result.code, result.message
    return [ItemResult.FromString(body) for body in result.results]


def stored_ids(world, table="t", key=b"k", **fields):
    answer = ItemAnswer.FromString(world.ask(ItemQuery(table=table, **fields), key))
    return [json.loads(row.document)["id"]["S"] for row in answer.items]


def test_failed_condition_rolls_back_its_transaction(world):
    run_ok(world, put({"id": {"S": "a"}}))
    once = put({"id": {"S": "a"}}, condition="attribute_not_exists(id)")
    rejected = world.run(put({"id": {"S": "b"}}), once)
    assert (rejected.code, rejected.failed) == (Code.CONDITION_FAILED, 1)
    assert stored_ids(world) == ["a"]


def test_size_limit_applies_to_the_updated_item(world):
    run_ok(world, put({"id": {"S": "a"}, "text": {"S": "x" * 300_000}}))
    placeholders = json.dumps({":more": {"S": "y" * 300_000}}).encode()
    grow = ItemOp(kind=ItemOp.UPDATE, table="t", sort=b"a", update="SET again = :more", placeholders=placeholders)
    assert "Item size" in world.run(grow).message


def test_update_cannot_change_the_key_and_removal_creates_no_item(world):
    def update(text):
        placeholders = b'{":a":{"S":"b"},":set":{"SS":["b"]}}'
        return world.run(
            ItemOp(kind=ItemOp.UPDATE, table="t", document=b'{"id":{"S":"a"}}', update=text, placeholders=placeholders)
        )

    for text in ("REMOVE room.seat", "DELETE tags :set REMOVE place"):
        assert not update(text).code and not stored_ids(world)
    assert "Cannot update attribute id. This attribute is part of the key" in update("SET id = :a").message
    assert not update("SET place = :a REMOVE tags").code and stored_ids(world) == ["a"]


def test_token_deduplicates_until_it_expires(world):
    placeholders = json.dumps({":one": {"N": "1"}}).encode()
    visit = ItemOp(
        kind=ItemOp.UPDATE, table="t", document=b'{"id":{"S":"a"}}', update="ADD visits :one", placeholders=placeholders
    )
    for token in (b"first", b"first", b"second"):
        world.run(visit, token=token)
    answer = ItemAnswer.FromString(world.ask(ItemQuery(table="t")))
    assert json.loads(answer.items[0].document)["visits"] == {"N": "2"}
    world.now_ms += DECISION_RETENTION_MS + 1
    world.run(visit, token=b"third")
    assert not world.unfinished_work().decisions


def test_index_follows_its_items_and_is_dropped_with_its_table(world):
    index = ItemIndex(table="t/by", attributes=["to"], types=["S"], keys=["id"], only=["id", "to"])
    for to in ("one", "other"):
        run_ok(world, put({"id": {"S": "a"}, "to": {"S": to}, "more": {"S": "x"}}, indexes=[index]))
    ops = world.unfinished_work().outbox
    world.txn(Txn(step=Txn.SEND, home=1, numbers=range(1, len(ops) + 1), ops=ops))
    assert not stored_ids(world, "t/by", encode_key({"S": "one"}))
    answer = ItemAnswer.FromString(world.ask(ItemQuery(table="t/by"), encode_key({"S": "other"})))
    assert [json.loads(row.document) for row in answer.items] == [{"id": {"S": "a"}, "to": {"S": "other"}}]
    # An invalid index key is rejected with the item, because the index's shard could not reject it later.
    for to, message in (
        ({"N": "1"}, "Type mismatch"),
        ({"S": ""}, "an empty string"),
        ({"S": "x" * 2049}, "2048 bytes"),
    ):
        assert message in world.run(put({"id": {"S": "b"}, "to": to}, indexes=[index])).message
    run_ok(world, ItemOp(kind=ItemOp.DROP, table="t"))
    assert not stored_ids(world) and not stored_ids(world, "t/by", encode_key({"S": "other"}))


def test_field_limits_reject_only_their_operation_and_never_a_committed_one(world):
    good, bad = (
        TxnOp(layer="items", key=b"k", body=ItemOp(table=table, document=b"{}").SerializeToString())
        for table in ("t", "t" * 601)
    )
    command = TxnCommand(ops=[Txn(ops=[op]) for op in (good, bad, good)])
    (ran,), _ = world.leader.run([command], world.leader_view, 1)
    outcomes = [(result.code, result.message) for result in TxnResults.FromString(ran.body).ops]
    assert outcomes == [(0, ""), (Code.INVALID_ARGUMENT, "table: 601 bytes, at most 600"), (0, "")]
    world.leader.reset()
    assert world.txn(Txn(step=Txn.PREPARE, id=b"p", ops=[bad])).code == Code.INVALID_ARGUMENT
    assert not world.txn(Txn(step=Txn.SEND, ops=[bad], numbers=[1])).code
    with pytest.raises(TenfoldError, match="table: must be given"):
        world.ask(ItemQuery())


def test_table_layout_of_an_earlier_release_still_works(world, monkeypatch):
    """That release stored the rows in key order."""
    ordered_rows = Store.schema.replace("PRIMARY KEY(tbl, part, sort))", "PRIMARY KEY(tbl, part, sort)) WITHOUT ROWID")
    assert ordered_rows != Store.schema
    monkeypatch.setattr(Store, "schema", ordered_rows)
    run_ok(world, put({"id": to_dynamodb("a")}))
    monkeypatch.undo()
    world.leader.reset()
    world.follower.reset()
    assert stored_ids(world) == ["a"]
    run_ok(world, put({"id": to_dynamodb("a"), "n": to_dynamodb(2)}), put({"id": to_dynamodb("b")}))
    assert stored_ids(world) == ["a", "b"]


def test_rewritten_item_stays_in_its_page(world):
    """Every changed page has to be replicated."""
    items = [{"id": to_dynamodb(f"{number}"), "text": to_dynamodb("x" * 200)} for number in range(100)]
    run_ok(world, *map(put, items))
    before = dict(world.follower_view)
    run_ok(world, put(items[50] | {"text": to_dynamodb("y" * 200)}))
    assert sum(world.follower_view[key] != before[key] for key in before) == 2, "its page and the header"


def test_put_of_many_small_values_does_not_parse_them():
    """Overwriting the item must take less time than parsing it once."""
    world = StoreWorld("items")
    many = {"id": {"S": "a"}, "list": {"L": [{"S": ""}] * 100_000}}
    document = json.dumps(many, separators=(",", ":"))

    def cost(work):
        began = time.process_time()
        work()
        return time.process_time() - began

    def write():
        assert not world.run(ItemOp(table="t", document=document.encode())).code

    assert min(cost(write) for _ in range(3)) < min(cost(lambda: json.loads(document)) for _ in range(3))
