"""The engines. An engine is the folder that implements one service of the cluster, such as queues or search.

An engine registers nothing. The node finds its modules by their names (see `cluster/extensions.py`):

store.py       its tables and operations in the SQLite database that each shard has (see `database/base.py`)
background.py  tasks that run for the whole life of the node (see `background.py`)
dump.py        its data as plain records (see `dump_source.py`)
programs.py    the external programs that it needs on the host, such as `postgres`
"""
