"""The endpoint that S3, SQS, SNS, STS, DynamoDB and Kinesis share, and the code that they have in common.

- `endpoint`: routes each request to its service.
- `signing_keys`: finds out who has signed a request. `cross_origin`: which requests a web page may send.
- `operations`, `shapes`, `errors`: dispatch, parameter checks and errors of the JSON protocols.
- `query`: the form-encoded protocol of SNS and STS. `regions`: the account and the region in ARNs.
- `documents`: XML. `tags`: the rules for resource tags.

In each service, a method `do_NAME` handles the operation NAME.
"""
