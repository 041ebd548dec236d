"""The SQL workloads: a bank on a model of Postgres in the simulator, and on real servers in `postgres/`."""
