"""What the benchmarks share: clusters, baselines, drivers of the services, load generators and the report."""
