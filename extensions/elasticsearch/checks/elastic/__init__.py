"""The register workload run through elasticsearch-py against real node processes."""
