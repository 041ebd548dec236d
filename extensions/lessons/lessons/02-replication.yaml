topic: Replication
summary: Follow one write to a majority, then kill one replica, and then two.
introduction: >
  Each shard has three replicas. One is the leader, which appends every write to its log and sends it to the followers.
  The write is committed once a majority, the quorum, has it on disk.
steps:
  - say: Start three nodes with one shard.
    run: tenfold up --nodes 3 --shards 1 --protocols none
    quiet: true
  - say: Write a key, and follow it to the replicas.
    run: tenfold explain put greeting hello
    repeat: true
    expect: [a majority of the replicas had it on disk]
  - say: Kill a node, and write again.
    run: tenfold kill n3
  - run: tenfold explain put greeting hi
    repeat: true
    expect: ['had it on disk: n[12] and n[12]']
    then: Two of three replicas are still a majority, so the write did not need n3.
  - say: Kill a second node.
    run: |
      tenfold kill n2
      tenfold kv put farewell bye --deadline 3
    fails: true
    expect: ['^error: ']
    then: >
      n1 cannot tell whether the others are dead, or only cut off and accepting writes of their own. It therefore
      acknowledges nothing.
  - say: Bring back only n3, which was down during the second write.
    run: |
      tenfold restart n3
      tenfold kv get greeting --deadline 30
    expect: ['^hi$']
conclusion: >
  The write survived, although the majority is now n1 and n3 instead of n1 and n2. Any two majorities share a replica,
  and only a replica with all committed writes can be elected. Three replicas tolerate one failure, and five tolerate two.
reading: [explain, internals/raft, quorums]
