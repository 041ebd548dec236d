topic: Replication
summary: Read an old value from a replica that is cut off, and watch it converge.
introduction: >
  A strongly consistent (linearizable) read returns the latest write, but needs a majority. An eventually consistent
  read asks any one replica. It works during a network partition, but may be out of date. The CAP theorem says that no
  system can offer both during a partition.
steps:
  - say: Start three nodes, and write a key.
    run: |
      tenfold up --nodes 3 --shards 1 --protocols none
      tenfold kv put status online
    quiet: true
  - say: Read the key from a follower.
    run: |
      tenfold explain get status --consistency eventual | tee read.txt
      follower=$(grep -oP 'n\d(?= receives)' read.txt)
    repeat: true
    expect: ['(?P<follower>n\d) asked no other replica, so', "The value is 'online'"]
  - say: Cut <<follower>> off from the others, and change the value.
    run: |
      tenfold fault partition $follower
      tenfold kv put status away --deadline 30 > /dev/null
      tenfold kv get status --deadline 30
    expect: ['^away$']
  - say: The write is acknowledged, and a linearizable read returns it. Now ask <<follower>> again.
    run: tenfold explain get status --consistency eventual --node $follower | sed '1,/replies/d'
    repeat: true
    expect: ["The value is 'online'", 'at most (?P<age>\d+) ms old']
    then: >
      This is a stale read: you do not see your own write. <<follower>> is available, but it can only promise that its
      answer is at most <<age>> ms old.
  - say: Ask it for a linearizable read instead.
    run: tenfold explain get status --node $follower | sed '1,/replies/d'
    fails: true
    expect: [refused]
    then: It refuses, because it cannot know the latest value. This is consistent, but not available.
  - say: End the partition.
    run: tenfold heal
    quiet: true
  - run: tenfold explain get status --consistency eventual --node $follower | tail -1
    repeat: true
    expect: ["The value is 'away'"]
conclusion: >
  <<follower>> has caught up. That is all that "eventually" promises: once writes stop and messages arrive, the replicas agree.
  Here they only lag, because every write goes through one leader. Leaderless stores also let replicas diverge, which
  `tenfold bench quorums` simulates.
reading: [keys, quorums]
