"""The cluster behind the pytest fixture `tenfold`. The plugin itself is `tenfold.pytest_plugin`.

cluster.py      the value of the fixture
pool.py         the clusters of a test process, and their options
environment.py  the environment of a user's code, here and under `tenfold chaos`
cloud_guard.py  keeps a client that was created on import away from the real service
fault_log.py    the faults of one test, for the report of its failure
"""
