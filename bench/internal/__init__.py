"""The maintainers' benchmarks, which guard Tenfold's own performance. CONTRIBUTING.md lists their commands."""
