topic: Locks
summary: Let a lock expire under its holder, and stop the late write with a token.
introduction: >
  A distributed lock must expire, or a crashed holder would keep it forever. But a holder that is merely paused, by
  garbage collection for example, does not know that its lock has expired. It wakes up and writes.
steps:
  - say: Start a node.
    run: tenfold up --nodes 1 --shards 1 --protocols none
    quiet: true
  - say: Ann locks a seat for two seconds, and then stalls. Bob waits for the lock, gets it, and books the seat.
    run: |
      ann=$(tenfold lock acquire seat-7 --owner ann --ttl 2)
      bob=$(tenfold lock acquire seat-7 --owner bob --ttl 1h --wait 60)
      echo "Ann's token is $ann, and Bob's is $bob"
      tenfold kv put booking/seat-7 bob > /dev/null
    expect: ["Ann's token is (?P<ann>\\d+), and Bob's is (?P<bob>\\d+)"]
    require: [bob > ann]
  - say: Ann wakes up. As far as she knows, she has the lock.
    run: |
      tenfold kv put booking/seat-7 ann > /dev/null
      tenfold kv get booking/seat-7
    expect: ['^ann$']
    then: >
      She has overwritten Bob's booking, although the lock worked correctly. Checking the lock first would not help,
      because she could stall between the check and the write.
  - say: Each grant has a higher number than the one before, its fencing token. Repeat both writes with their tokens.
    run: |
      tenfold kv put booking/seat-7 bob --if-fence seat-7:$bob > /dev/null
      tenfold kv put booking/seat-7 ann --if-fence seat-7:$ann
    fails: true
    expect: [StaleToken]
  - run: tenfold kv get booking/seat-7
    expect: ['^bob$']
conclusion: >
  The store refused token <<ann>>, because token <<bob>> had replaced it. A lock alone only avoids duplicate work, as for
  a scheduled job. For correctness, the resource itself must check the token in the same step as the write.
reading: [locks]
