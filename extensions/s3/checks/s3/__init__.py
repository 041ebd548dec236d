"""The S3 workload: boto3 writes, reads and lists objects on real nodes."""
