"""The benchmarks that answer a question about system design. Each folder has the name of its command."""
