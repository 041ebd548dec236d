"""The clients of the lock workload.

turns.py, names.py      what the clients do, and on which locks
holders.py, pacing.py   clients in processes of their own, which are killed, paused and partitioned; their load
observer.py, probes.py  scripts that bring about the occasion of each guarantee
timeline.py             the holders that a timeline kills or pauses, and their waiters
recording.py            records the lock client's background requests and the shards' change feeds
census.py               lists each shard's locks a few times a second
"""
