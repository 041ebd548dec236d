"""Counting the values of a JSON text without decoding it."""

import json
import random

import pytest

from tenfold.node.protocols.http import json_size


def draw_value(draw, depth=0):
    """Return a random value, and how many values it contains."""
    if depth > 3 or draw.random() < 0.3:
        return "".join(draw.choices('\\",[{é', k=draw.randrange(6))), 0
    children = [draw_value(draw, depth + 1) for _ in range(draw.randrange(5))]
    count = max(1, len(children)) + sum(count for _, count in children)
    values = [value for value, _ in children]
    return (values if draw.random() < 0.5 else {f'{n},"': value for n, value in enumerate(values)}), count


@pytest.mark.parametrize("slice_bytes", [1, 7, json_size.SLICE_BYTES])
def test_the_count_is_exact_whatever_the_strings_contain(slice_bytes, monkeypatch):
    monkeypatch.setattr(json_size, "SLICE_BYTES", slice_bytes)
    draw = random.Random(1)
    for _ in range(100):
        value, count = draw_value(draw)
        text = json.dumps([value]).encode()
        assert json_size.has_more_values(text, count) and not json_size.has_more_values(text, count + 1), text
