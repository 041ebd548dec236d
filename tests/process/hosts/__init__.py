"""A cluster on three hosts, which are network namespaces of this machine, and the programs that test it."""
