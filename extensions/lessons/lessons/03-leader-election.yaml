topic: Replication
summary: Cut the leader off, and see the others replace it without a split brain.
introduction: >
  A follower that no longer hears from its leader asks the other replicas for their votes. With a majority, it leads
  the next term. Terms are numbered, so that every replica can tell an outdated leader from the current one.
steps:
  - say: Start three nodes with one shard.
    run: tenfold up --nodes 3 --shards 1 --protocols none
    quiet: true
  - say: Write a key, and note the leader and its term.
    run: |
      tenfold explain put price 10 > first.txt
      grep -E 'replicas are|in term' first.txt
      old=$(grep -oP 'n\d(?= \(leader)' first.txt)
    repeat: true
    expect: ['(?P<old>n\d) \(leader\)', 'in term (?P<old_term>\d+)']
  - say: >
      Cut the network between <<old>> and the other nodes. <<old>> keeps running and clients still reach it, but its
      heartbeats no longer arrive.
    run: tenfold fault partition $old
  - run: tenfold explain put price 12 | grep -E 'replicas are|in term|commits'
    repeat: true
    expect: ['(?P<new>n\d) \(leader\)', 'in term (?P<new_term>\d+)', commits the entry]
    require: [new != old, new_term > old_term]
    then: Writes continue without <<old>>, because <<new>> leads term <<new_term>>.
  - say: Why was the leader replaced? Compare the logs, and read the record of the election.
    run: tenfold explain shard 1
    expect: ['Term \d+, candidate n\d']
    then: >
      If the log of <<old>> has a conflicting entry, that is a try of the write that still went to it. It reached no
      majority, so it was never acknowledged, and will be overwritten.
  - say: <<old>> still has the price 10. Ask it for the current value.
    run: tenfold explain get price --node $old
    fails: true
    expect: ['(?i)leader|majority']
    then: >
      It does not answer with the old price. A leader needs a majority for every write and linearizable read, and only
      one side of a partition can have one. This prevents a split brain.
  - say: Repair the network, and look at the copy on <<old>>.
    run: tenfold heal
    quiet: true
  - run: tenfold explain get price --node $old --consistency stale | tail -1
    repeat: true
    expect: ["The value is '12'"]
conclusion: >
  <<old>> learned of a term after its own term <<old_term>>, and copied the write that it had missed. A timeout cannot
  tell a dead leader from an unreachable one. Elections are safe anyway, because they rest on majorities.
reading: [internals/raft, faults, dashboard]
