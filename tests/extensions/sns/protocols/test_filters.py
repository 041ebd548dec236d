"""Filter policies select the messages that the SNS Developer Guide says they do."""

import json

import pytest

from tenfold.extensions.sns.engine.filters import PolicyError, parse_policy

ABSENT = object()


def matches(policy, fields):
    return parse_policy(json.dumps(policy), allows_nesting=True).matches(fields)


@pytest.mark.parametrize(
    ("conditions", "accepted", "rejected"),
    [
        (["red", "blue"], ["blue", ["green", "red"]], ["Red", ["green"], [], ABSENT]),
        ([1, None], [1.0, None], ["1", True, ABSENT]),
        ([False], [False], [0, "false"]),
        ([{"prefix": "ba"}, {"suffix": "ll"}], ["bat", "doll"], ["aba", 1]),
        ([{"equals-ignore-case": "Tea"}], ["tEA"], ["teas"]),
        ([{"wildcard": "ab*c*ba"}], ["abcba", "ab-c-c-ba"], ["abba", "abca", "xabcba", "abbac"]),
        ([{"cidr": "10.0.0.0/24"}], ["10.0.0.255"], ["10.0.1.0", "::1", "host"]),
        ([{"numeric": [">", 0, "<=", 150]}], [0.5, 150], [0, 150.1, "7", True]),
        ([{"anything-but": ["a", 2]}], ["b", 3, ["a", "b"]], ["a", 2, ["a"], ABSENT]),
        ([{"anything-but": {"prefix": "test-"}}], ["live-1"], ["test-1", ABSENT]),
        ([{"exists": True}], ["", 0], [ABSENT, {"inner": 1}]),
        ([{"exists": False}], [ABSENT], ["a"]),
    ],
)
def test_each_condition(conditions, accepted, rejected):
    def passes(value):
        return matches({"key": conditions}, {} if value is ABSENT else {"key": value})

    assert list(filter(passes, accepted + rejected)) == accepted


def test_all_keys_must_match_and_one_alternative():
    policy = {"shop": ["north"], "$or": [{"sku": ["tea"]}, {"price": [{"numeric": [">", 9]}]}]}
    assert matches(policy, {"shop": "north", "price": 10})
    assert not matches(policy, {"shop": "north", "price": 9})
    assert not matches(policy, {"shop": "south", "sku": "tea"})


def test_nested_keys_must_match_in_one_element_of_an_array():
    policy = {"lines": {"sku": ["tea"], "count": [2]}}
    assert matches(policy, {"lines": [{"sku": "jam"}, {"sku": "tea", "count": 2}]})
    assert not matches(policy, {"lines": [{"sku": "jam", "count": 2}, {"sku": "tea", "count": 1}]})
    assert matches({"lines": {"sku": [{"exists": False}]}}, {})


def test_a_dot_in_a_key_means_nesting():
    forms = [{"a": {"b": {"c": [1]}}}, {"a.b": {"c": [1]}}, {"a": {"b.c": [1]}}, {"a.b.c": [1]}]
    assert all(matches(policy, body) for policy in forms for body in forms)
    assert not matches(forms[3], {"a": {"c": 1}})


@pytest.mark.parametrize(
    ("policy", "reason"),
    [
        ("{", "failed to parse JSON"),
        ("[" * 100_000, "failed to parse JSON"),
        ('{"a": "b"}', '"a" must be an object or an array'),
        ('{"a": []}', "Empty arrays"),
        ('{"a": {"b": [1]}}', "does not support nested"),
        ('{"a": [{"like": "b"}]}', "Unrecognized match type like"),
        ('{"a": [{"numeric": [">", 2, "<", 1]}]}', "Bottom must be less than top"),
        ('{"a": [{"cidr": "x/8"}]}', "x/8"),
        (json.dumps({key: [1] for key in "abcdef"}), "more than 5 keys"),
        (json.dumps({key: list(range(13)) for key in "ab"}), "too complex"),
    ],
    ids=range(10),
)
@pytest.mark.usefixtures("without_garbage_collection")
def test_an_invalid_policy_is_refused_with_the_reason(policy, reason):
    with pytest.raises(PolicyError, match=reason):
        parse_policy(policy, allows_nesting=False)
