# How long does a lock stay taken if its holder dies together with the leader of its shard?
cluster: {nodes: 3, shards: 2}
workload: lock
lock_ttl: 2s
duration: 15s
timeline:
  # This holder has a lock in each shard. The leaders stay, so the wait is what is left of the TTL.
  - {at: 2s, fault: kill-holder}
  - {at: 6s, fault: kill-holder, target: "lock:orders", lock_delay: 500ms}
  - {at: 6s, fault: kill, target: "lock:orders", for: 5s}
