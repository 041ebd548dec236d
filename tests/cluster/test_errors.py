"""NotFound is recognized in the replies of released nodes, and keeps the codes and classes that programs expect."""

import pickle

import pytest

from tenfold import Code, InvalidArgument, NotFound, TenfoldError

REPLIES_OF_0_9_0 = [
    (Code.CONDITION_FAILED, "NoSuchBucket: there is no bucket 'photos'"),
    (Code.CONDITION_FAILED, "NoSuchKey: bucket 'photos' has no 'cat'"),
    (Code.CONDITION_FAILED, "NoSuchVersion: bucket 'photos' has no version '1' of 'cat'"),
    (Code.CONDITION_FAILED, "NoSuchUpload: upload '1' is completed"),
    (Code.CONDITION_FAILED, "MethodNotAllowed: version '1' of 'cat' is a delete marker"),
    (Code.CONDITION_FAILED, "queue 'jobs' does not exist"),
    (Code.CONDITION_FAILED, "there is no credential 'ann'; see `tenfold access list`"),
    (Code.INVALID_ARGUMENT, "table: Requested resource not found"),
]


@pytest.mark.parametrize(("code", "message"), REPLIES_OF_0_9_0)
def test_not_found_survives_rewording_and_pickling(code, message):
    original = TenfoldError(code, message)
    for error in (original, TenfoldError(code, "reworded", **original.details), pickle.loads(pickle.dumps(original))):
        assert isinstance(error, NotFound) and error.code is code
        assert isinstance(error, InvalidArgument) == (code is Code.INVALID_ARGUMENT)


@pytest.mark.parametrize(
    ("code", "message"),
    [
        (Code.CONDITION_FAILED, "PreconditionFailed: 'NoSuchKey: ' exists"),
        (Code.CONDITION_FAILED, "queue 'a does not exist' has 2 partitions, but the request expects 1"),
        (Code.INTERNAL, "queue 'jobs' does not exist"),
    ],
)
def test_a_similar_error_is_not_not_found(code, message):
    assert not isinstance(TenfoldError(code, message), NotFound)
