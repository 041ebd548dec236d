topic: Caching
summary: Compare FIFO, LRU and LFU on popular keys, and then flood them with a scan.
introduction: >
  A full cache must evict a key to admit another. FIFO evicts the oldest key, LRU the least recently used, and LFU the
  least frequently used. S3-FIFO keeps new keys on probation until they are read again. The best choice depends on the
  traffic.
steps:
  - say: Create four small caches, and a program that sends them the same reads.
    run: |
      tenfold up --nodes 1 --shards 1
      tenfold cache configure 2 --policy fifo --max-memory 100kB
      tenfold cache configure 3 --policy lru --max-memory 100kB
      tenfold cache configure 4 --policy lfu --max-memory 100kB
      tenfold cache configure 5 --policy s3fifo --max-memory 100kB
      cat > traffic.py <<'END'
      import asyncio
      import sys

      from tenfold import Client


      async def hit_ratio(client, db, one_off_keys):
          loads = []

          async def read(key):  # Cache-aside: on a miss, load the value and store it.
              async def load():
                  loads.append(key)
                  return b"x" * 4000

              await client.cache.load(key, load, db=db)

          for _ in range(3):
              for hot in range(5):
                  await read(f"hot {hot}")
          loads.clear()
          for turn in range(10):
              for number in range(one_off_keys):
                  await read(f"once {one_off_keys} {turn} {number}")
              for hot in range(5):
                  await read(f"hot {hot}")
          return 100 - 2 * sum(key.startswith("hot") for key in loads)  # of 50 reads


      async def main():
          async with Client.from_directory() as client:
              for db, policy in enumerate(["fifo", "lru", "lfu", "s3fifo"], 2):
                  print(f"{policy:7}{await hit_ratio(client, db, int(sys.argv[1])):4}% of the hot reads were hits")


      asyncio.run(main())
      END
    quiet: true
  - say: >
      Each cache has 100 kB, and each value 4 kB. Five hot keys are read again and again. Between their reads come ten keys that
      are read only once.
    run: python traffic.py 10
    expect: ['^fifo +(?P<fifo>\d+)', '^lru +(?P<lru>\d+)']
    require: [fifo < lru, lru >= 90]
    then: FIFO evicts a key however popular it is, and reached <<fifo>>%. LRU reached <<lru>>%, because each read renews a key.
  - say: Now a batch job reads 40 keys between the hot reads, which is more than the cache holds.
    run: python traffic.py 40
    expect: ['^lru +(?P<flooded>\d+)', '^lfu +(?P<lfu>\d+)', '^s3fifo +(?P<s3fifo>\d+)']
    require: [flooded <= 10, lfu >= 70, s3fifo >= 70]
conclusion: >
  The scan flushed the LRU cache, which fell to <<flooded>>%. LFU kept <<lfu>>% and S3-FIFO <<s3fifo>>%, because a key
  that was read once cannot displace one that was read often. In return, LFU is slow to forget keys that used to be popular.
reading: [redis]
