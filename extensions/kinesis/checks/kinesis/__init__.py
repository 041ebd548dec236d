"""The `kinesis` workload: the delivery workload, run with boto3 against the Kinesis endpoint of real nodes."""
