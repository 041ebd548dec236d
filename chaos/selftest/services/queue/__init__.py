"""Chaos workloads and planted bugs for queues. The `sqs` package runs the same workload through boto3."""
