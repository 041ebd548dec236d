"""The `sqs` workload: the delivery workload, run with boto3 against the SQS endpoint of real nodes."""
