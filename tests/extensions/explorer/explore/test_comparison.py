"""The comparison of a run's final data with that of the clean runs."""

import json
import time
import uuid
from datetime import datetime

import pytest

from tenfold.client.dump import Contract, Record
from tenfold.extensions.explorer.explore.comparison import Baseline


def record(key, value, contract=Contract.EXACT, service="dynamodb"):
    return Record(service, "orders", key, value, contract)


def orders(*items):
    ids = [str(uuid.uuid4()) for _ in items]
    return [record(id, {"id": id, "item": item, "at": time.time()}) for id, item in zip(ids, items, strict=True)]


def differences(clean, data, **options):
    dumps = [clean() if callable(clean) else clean for _ in range(3)]
    return Baseline(dumps, now_s=time.time(), **options).compare(data)


def damage(clean, data, **options):
    return [(entry.change, entry.text) for entry in differences(clean, data, **options)]


@pytest.mark.parametrize(
    ("items", "changes"),
    [("ba", []), ("aba", ["doubled"]), ("a", ["missing"]), ("abc", ["extra"]), ("ac", ["changed"])],
)
def test_records_with_random_keys_are_compared_as_a_multiset(items, changes):
    assert [change for change, _ in damage(lambda: orders("a", "b"), orders(*items))] == changes


@pytest.mark.parametrize("spell", [int, lambda s: int(s * 1000), lambda s: datetime.fromtimestamp(s).isoformat()])
def test_a_current_time_is_masked_only_if_it_varies_and_the_text_around_it_still_counts(spell):
    now = time.time()
    moments = iter(range(3))

    def data(amount=30, moment=None):
        return [record("a", f"{amount} at {spell(now + (moment or next(moments)))}")]

    baseline = Baseline([data() for _ in range(3)], now_s=now)
    assert baseline.compare(data(moment=70)) == []
    assert len(baseline.compare(data(60, moment=70))) == 1
    assert len(damage(data(moment=1), data(moment=70))) == 1, "a balance may happen to equal the time"


@pytest.mark.parametrize(("value", "count"), [("other", 0), (None, 1), ("", 1), (7, 1)])
@pytest.mark.parametrize("is_sometimes_a_list", [False, True])
def test_a_value_that_varies_is_still_compared_by_its_type(value, count, is_sometimes_a_list):
    values = iter(["x", ["y", "z"] if is_sometimes_a_list else "y", "z"])
    assert len(damage(lambda: [record("a", {"payment": next(values)})], [record("a", {"payment": value})])) == count


def test_json_in_text_is_compared_by_field():
    def data(total=1):
        return [record("a", json.dumps({"nonce": uuid.uuid4().hex, "total": total}))]

    assert damage(data, data()) == []
    assert damage(data, data(2)) == [("changed", "total of dynamodb:orders/a is 2 instead of 1")]


def test_a_list_of_random_values_is_compared_by_length():
    def data(count=2):
        return [record("a", [uuid.uuid4().hex for _ in range(count)])]

    assert damage(data, data()) == []
    assert damage(data, data(3))[0][0] == "doubled"


def test_the_order_of_a_list_counts():
    assert damage([record("a", [1, 2])], [record("a", [2, 1])]) == [
        ("changed", "dynamodb:orders/a is in another order")
    ]


def test_a_copy_under_a_new_id_is_not_identical():
    def messages():
        return [record("", {"id": uuid.uuid4().hex}, Contract.AT_LEAST_ONCE)]

    copies = [*differences(messages, messages() * 2), *differences(messages, messages() + messages())]
    assert [(copy.change, copy.is_identical_copy) for copy in copies] == [("doubled", True), ("doubled", False)]


def test_a_late_start_widens_values_but_hides_no_table_and_the_odd_record_is_named():
    def mails(*names):
        return [record("", {"to": name}) for name in names]

    def compare(*names):
        found = differences(mails("ana", "ben"), mails(*names), reordered=[mails("ben", "cleo"), mails("ben")])
        return [(entry.text, entry.is_in_serial_order) for entry in found]

    assert compare("ana", "cleo") == []
    assert compare("ben") == [('dynamodb:orders lacks {"to": "ana"} (1 record instead of 2)', True)]
    assert compare("ana") == [('dynamodb:orders lacks {"to": "ben"} (1 record instead of 2)', False)]
    assert compare("cleo", "ana", "ben") == [
        ('dynamodb:orders has the extra record {"to": "cleo"} (3 records instead of 2)', False)
    ]


def test_values_that_have_moved_between_records_differ():
    clean = [record("", {"who": "ann", "sum": 1}), record("", {"who": "bob", "sum": 2})]
    assert damage(clean, [record("", {"who": "ann", "sum": 2}), record("", {"who": "bob", "sum": 1})])


@pytest.mark.parametrize(("stock", "is_surplus"), [(9, False), (7, True), (11, True)])
def test_a_number_beyond_its_way_from_the_setup_to_a_clean_end_is_a_surplus(stock, is_surplus):
    (difference,) = differences([record("a", 8)], [record("a", stock)], initial=[record("a", 10)])
    assert difference.is_surplus == is_surplus


@pytest.mark.parametrize(("pattern", "count"), [("ord*", 0), ("n", 0), ("dynamodb:orders/a-*.n", 0), ("other", 1)])
def test_ignore(pattern, count):
    assert len(damage([record("a-1", {"n": 1})], [record("a-1", {"n": 2})], ignored=[pattern])) == count


def test_a_field_that_no_clean_run_has_is_named():
    (difference,) = damage([record("a", {"n": 1})], [record("a", {"n": 1, "pending": True})])
    assert difference == ("extra", "pending of dynamodb:orders/a is true instead of absent")


def test_a_reported_place_with_brackets_can_be_ignored():
    clean, data = ([record("a", {"metadata[note]": number, "total": number})] for number in (1, 2))
    note, total = differences(clean, data)
    assert differences(clean, data, ignored=[note.place]) == [total]


def test_a_lost_or_gained_expiry_counts_unless_it_varies_without_faults():
    lasting, expiring = [record("a", 1)], [record("a", 1, Contract.EPHEMERAL)]
    assert damage(expiring, lasting) == [("changed", "dynamodb:orders/a stays instead of expiring")]
    assert damage(lasting, expiring) == [("changed", "dynamodb:orders/a expires instead of staying")]
    assert Baseline([expiring, lasting], now_s=0).compare(lasting) == []
