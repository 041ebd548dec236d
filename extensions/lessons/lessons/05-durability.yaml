topic: Replication
summary: Lose data with one replica and without fsync, and keep it with three that sync.
introduction: >
  A write is durable if it survives failures after it was acknowledged. Two different things can take it away: a disk
  can die, and a power cut can erase what the operating system had not yet written to the disk.
steps:
  - say: Start a single node, so that there is one replica.
    run: tenfold up --nodes 1 --shards 1 --protocols none
    quiet: true
  - say: Write a key. Then let the node's disk die, and start it with an empty one.
    run: |
      tenfold kv put balance 100
      tenfold kill n1
      rm -r .tenfold/n1
      tenfold heal
    fails: true
    expect: ['every replica of shards meta, 1 has lost its log']
    then: The write was safely on a disk, but on only one.
  - run: tenfold down --purge
    quiet: true
  - say: >
      Now use three replicas, which acknowledge a write without waiting for fsync. Clients write, all nodes lose power,
      and every key is read back.
    run: |
      tenfold chaos run --nodes 3 --shards 1 --rounds 1 --faults power --no-sync --verbose > unsynced.txt 2>&1 || true
      grep -E '^(power|verdict|  acknowledged|  kv-durable was)' unsynced.txt
    expect: ['^verdict: violation', 'acknowledged writes +\d+, (?P<lost>\d+) lost']
    require: [lost > 0]
    then: The last writes were on three nodes, but only in their memory.
  - say: Keep the three replicas, and let them sync. This time a disk dies, and then all nodes lose power.
    run: |
      tenfold chaos run --nodes 3 --shards 1 --rounds 1 --faults wipe,power --verbose > synced.txt 2>&1
      grep -E '^(refill|power|verdict|  acknowledged)' synced.txt
    expect: ['^refill', '^power', '^verdict: ok', 'acknowledged writes +(?P<kept>\d+), 0 lost']
conclusion: >
  Without fsync, <<lost>> acknowledged writes were lost despite three replicas. With both, all <<kept>> survived.
  Replicas protect against failures that hit one node, and fsync against one that hits them all. A write pays for
  both with a round trip and a sync, which `tenfold bench replication` measures.
reading: [power-cuts, internals/storage]
