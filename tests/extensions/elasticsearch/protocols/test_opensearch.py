"""Replays about 1,750 requests and compares the responses with OpenSearch's (see opensearch/conversation.py)."""

import pytest

from tests.extensions.elasticsearch.protocols.elastic_world import ElasticWorld
from tests.extensions.elasticsearch.protocols.opensearch.conversation import RECORDED, converse, essence

NOT_SUPPORTED = {
    '"term": {"_seq_no"': "[_seq_no]",
    '"~(epic)"': "complement",
    '"e.*&.*c"': "intersection",
    '".<1-9>"': "interval",
    '"query": "quick fox", "fields": ["title"], "slop"': "[slop]",
    '"_name"': "[_name]",
    '"aggregations": {"m"': "[aggregations]",
}
"""Parts of requests that OpenSearch answers and we refuse, with what the error must name."""


@pytest.mark.long
async def test_every_answer_is_opensearchs_or_a_refusal_by_name(tmp_path):
    responses = [entry async for entry in converse(ElasticWorld(tmp_path).send)]
    differences = []
    for (request, status, answer), (*_, expected) in zip(responses, RECORDED, strict=True):
        if expected_reason := next((name for part, name in NOT_SUPPORTED.items() if part in request), None):
            assert status == 400 and expected_reason in answer["error"]["reason"], request
        elif essence(request, status, answer) != expected:
            differences.append((request, expected, answer))
    assert not differences
    python_errors = ("TypeError", "KeyError", "ValueError", "IndexError", "AttributeError")
    assert not [
        (request, answer) for request, _, answer in responses if any(name in str(answer) for name in python_errors)
    ]
