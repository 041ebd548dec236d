"""Error responses: every advertised version can be encoded, and reports the error for each row of the request."""

from unittest.mock import Mock

import pytest
from kio.index import load_request_schema

from tenfold.extensions.kafka.checks.kafka.protocol import decode_response, error_codes
from tenfold.extensions.kafka.protocols.kafka.endpoint import build_apis
from tenfold.extensions.kafka.protocols.kafka.errors import KafkaError
from tenfold.extensions.kafka.protocols.kafka.messages import ApiKey, encode_response
from tests.extensions.kafka.protocols.samples import sample_request

ERROR = 41
ONE_ERROR_PER_PARTITION = {
    ApiKey.PRODUCE,
    ApiKey.FETCH,
    ApiKey.LIST_OFFSETS,
    ApiKey.OFFSET_COMMIT,
    ApiKey.OFFSET_FETCH,
    ApiKey.DELETE_RECORDS,
    ApiKey.OFFSET_FOR_LEADER_EPOCH,
    ApiKey.ADD_PARTITIONS_TO_TXN,
    ApiKey.TXN_OFFSET_COMMIT,
    ApiKey.OFFSET_DELETE,
    ApiKey.DESCRIBE_PRODUCERS,
    ApiKey.WRITE_TXN_MARKERS,
}
ONE_ERROR_PER_REQUEST = {
    ApiKey.FIND_COORDINATOR,
    ApiKey.JOIN_GROUP,
    ApiKey.HEARTBEAT,
    ApiKey.SYNC_GROUP,
    ApiKey.LIST_GROUPS,
    ApiKey.INIT_PRODUCER_ID,
    ApiKey.ADD_OFFSETS_TO_TXN,
    ApiKey.END_TXN,
    ApiKey.DESCRIBE_CLUSTER,
    ApiKey.DESCRIBE_LOG_DIRS,
    ApiKey.LIST_TRANSACTIONS,
    ApiKey.CONSUMER_GROUP_HEARTBEAT,
}


def row_count(key, version):
    """Return the number of topics, partitions, groups or members in a sample request."""
    if key in ONE_ERROR_PER_REQUEST or (key == ApiKey.LEAVE_GROUP and version < 3):
        return 1
    return 4 if key in ONE_ERROR_PER_PARTITION else 2


@pytest.mark.long
def test_an_error_is_reported_for_every_row_in_every_version():
    for key, api in build_apis(Mock(), Mock()).items():
        for version in range(api.oldest, api.newest + 1):
            request = sample_request(load_request_schema(key, version))
            frame = encode_response(key, version, 7, api.error_response(request, KafkaError(ERROR)))
            response = decode_response(key, version, frame)
            assert encode_response(key, version, 7, response) == frame, "the frame has no extra bytes"
            codes = error_codes(response)
            if key == ApiKey.METADATA and version >= 13:
                assert codes.pop(0) == 0, "an error for the whole response is reserved for bootstrapping again"
            if key == ApiKey.FETCH and version >= 7:
                assert codes.pop(0) == 0, "the Java client takes an error for the whole response as one of its session"
            if key == ApiKey.DESCRIBE_LOG_DIRS and version < 3:
                assert not response.results, "only the missing directory can show the error"
                continue
            assert set(codes) == {ERROR}, response
            assert len(codes) >= row_count(key, version), response
