topic: Caching
summary: Compare write-through, write-around and write-back, and lose a write.
introduction: >
  A cache in front of a store must decide what a write does. Write-through updates both before it replies. Write-around
  updates only the store. Write-back updates the cache, replies, and updates the store later.
steps:
  - say: Create one cache for each strategy.
    run: |
      tenfold up --nodes 1 --shards 1
      tenfold cache configure 2 --write through --store through/
      tenfold cache configure 3 --write around --store around/
      tenfold cache configure 4 --write back --store back/
    quiet: true
  - say: The Redis databases 2, 3 and 4 now cache the key-value store. Write a key to the first two, and read it back.
    run: |
      for db in 2 3; do tenfold cache run --db $db SET price 10; tenfold cache run --db $db GET price; done > /dev/null
      tenfold cache stats
    expect: ['^ *2 +1 +\d+ +1 +0 ', '^ *3 +1 +\d+ +0 +1 ']
    then: >
      After write-through (2), the read was a hit. After write-around (3), it was a miss. In return, data that is written
      but never read does not pollute that cache.
  - say: Change the store directly. The cached copy must be invalidated, or it would be stale.
    run: tenfold kv put through/price 11 > /dev/null
  - run: tenfold cache run --db 2 GET price
    repeat: true
    expect: ['^11$']
  - say: Write a key to the write-back cache, and wait until it is in the store.
    run: tenfold cache run --db 4 SET price 10
  - run: tenfold kv get back/price
    repeat: true
    expect: ['^10$']
  - say: Now let the disk fail, so that the store accepts no writes. Write to two of the caches.
    run: |
      tenfold fault disk-full n1 > /dev/null
      tenfold cache run --db 4 SET price 99  # write-back
      tenfold cache run --db 2 SET price 99 --deadline 2  # write-through
    fails: true
    expect: ['\AOK\nerror: ']
  - say: Crash the node, restart it with a working disk, and read the acknowledged write.
    run: |
      tenfold kill n1
      tenfold restart n1
    quiet: true
  - run: tenfold cache run --db 4 GET price
    repeat: true
    expect: ['^10$']
conclusion: >
  Write-back acknowledged the price 99 and lost it. Write-through reported an error instead. Write-back is fast because
  it does not wait for the disk, so use it only for data whose last changes you can afford to lose, such as view counts.
reading: [redis, benchmarks]
