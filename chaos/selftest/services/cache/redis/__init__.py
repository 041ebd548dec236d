"""The register workload with redis-py on a write-through database."""
