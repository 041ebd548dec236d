"""The endpoint that S3, SQS, SNS, STS and DynamoDB share, and the code that they have in common.

- `endpoint`: routes each request to its service.
- `signature`: verifies request signatures.
- `operations`, `shapes`, `errors`: dispatch, parameter checks and errors of the JSON protocols (SQS and DynamoDB).
- `query`: the form-encoded protocol of SNS and STS. `regions`: the account and the region in ARNs.
- `documents`: XML. `tags`: the rules for resource tags.
"""
