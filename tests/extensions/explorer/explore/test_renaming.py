"""No verdict depends on what a program calls its keys, tables and columns, or on which numbers it uses."""

import random
import time

import pytest

from tests.extensions.explorer.explore.programs import PAIRS, Terms
from tests.extensions.explorer.explore.world import explore

SUGGESTIVE_NAMES = [
    *("unacked", "jobs:unacked", "unacked_index", "orders_unacked_index", "unacked_mutex", "celery", "celeryev"),
    *("celery??3", "celery-task-meta-x", "_kombu.binding.celery", "rq:workers", "rq:scheduled:default", "rq:queues"),
    *("attempts", "retries", "version", "token_balance", "fencing", "id", "payment_id", "created_at", "status"),
    *("audit", "log", "cache", "lock", "lease", "heartbeat", "tmp", "deadbeef", "v2", "Ωmega", "a b", "offset"),
]
SUGGESTIVE_NUMBERS = [1, 2, 200, 400, 429, 500, 503, -1, 2**31, 0.5]


def outcome(pair, terms):
    explorations = [explore(pair(naive, terms), PAIRS[pair]) for naive in (True, False)]
    return [(exploration.verdict, [finding.cause for finding in exploration.findings]) for exploration in explorations]


def random_terms(seed):
    draw = random.Random(seed)
    now_s = int(time.time())
    return Terms(*draw.sample(SUGGESTIVE_NAMES, 4), draw.choice([*SUGGESTIVE_NUMBERS, now_s, now_s * 1000]))


@pytest.mark.parametrize(
    "seeds", [range(2), pytest.param(range(2, 40), marks=[pytest.mark.long, pytest.mark.extended])]
)
@pytest.mark.parametrize("pair", PAIRS)
def test_renaming_and_shifting_changes_no_verdict_and_no_cause(pair, seeds):
    naive, correct = expected = outcome(pair, Terms())
    assert (naive[0] in ("violation", "differs"), correct[0]) == (True, "ok")
    for seed in seeds:
        terms = random_terms(f"{pair.__name__} {seed}")
        assert outcome(pair, terms) == expected, terms
