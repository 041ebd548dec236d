topic: Locks
summary: Lose the highest bid in a race, and keep it with compare-and-set.
introduction: >
  A bid is valid if it beats the highest one so far. A server therefore reads the highest bid, compares, and writes. In
  an auction's last second, many servers do that at once.
steps:
  - say: A lamp is on sale, and the highest bid is 10.
    run: |
      tenfold up --nodes 1 --shards 1 --protocols none
      tenfold kv put lamp '10 by cem'
    quiet: true
  - say: Ann bids 50 and Bob bids 20. Both read before either writes, so both see that they beat the highest bid.
    run: |
      tenfold kv get lamp  # Ann reads
      tenfold kv get lamp  # Bob reads
      tenfold kv put lamp '50 by ann' > /dev/null
      tenfold kv put lamp '20 by bob' > /dev/null
      echo "sold for $(tenfold kv get lamp)"
    expect: [sold for 20 by bob]
    then: The lower bid won. This is a lost update, and it happened although every single read and write was linearizable.
  - say: Start again. This time, a write succeeds only if the key still has the version that the bidder read.
    run: |
      version=$(tenfold kv put lamp '10 by cem')
      tenfold kv put lamp '50 by ann' --if-version $version > /dev/null
      tenfold kv put lamp '20 by bob' --if-version $version
    fails: true
    expect: [VersionMismatch]
    then: Bob must read again, and then sees that he is outbid. This is compare-and-set, or optimistic concurrency control.
  - say: Let 50 bidders race, with the amounts 1 to 50.
    run: |
      python - <<'END'
      import asyncio
      import random

      from tenfold import Client, VersionMismatch


      async def bid(client, amount):
          conflicts = 0
          while int((highest := await client.kv.get("vase")).value) < amount:
              try:
                  await client.kv.put("vase", str(amount), if_version=highest.version)
              except VersionMismatch:
                  conflicts += 1
          return conflicts


      async def main():
          async with Client.from_directory() as client:
              await client.kv.put("vase", "0")
              conflicts = await asyncio.gather(*(bid(client, amount) for amount in random.sample(range(1, 51), 50)))
              print("sold for", int((await client.kv.get("vase")).value), "after", sum(conflicts), "conflicts")


      asyncio.run(main())
      END
    expect: ['sold for 50 after (?P<conflicts>\d+) conflicts']
    require: [conflicts > 0]
conclusion: >
  The highest bid won without a lock, at the price of <<conflicts>> refused writes. When conflicts are that common, a
  short lock on the item or a queue for its bids wastes less work.
reading: [keys, locks]
