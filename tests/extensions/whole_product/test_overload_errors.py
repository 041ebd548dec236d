"""A shard that sheds load reaches each protocol's clients as that protocol's own throttling error."""

from tenfold.cluster.errors import Code, TenfoldError
from tenfold.extensions.dynamodb.protocols.dynamodb.errors import to_dynamodb_error
from tenfold.extensions.sqs.protocols.sqs.errors import to_sqs_error


def test_aws_clients_get_the_errors_that_their_sdks_retry_with_backoff():
    overloaded = TenfoldError(Code.OVERLOADED)
    assert to_dynamodb_error(overloaded).code == "ThrottlingException"
    assert to_sqs_error(overloaded).code == "RequestThrottled"
