"""The list-append workload for the DynamoDB protocol."""
