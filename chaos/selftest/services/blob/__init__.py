"""The blob workload: objects as linearizable registers, through the Python client or (in `s3`) through boto3."""
