topic: Locks
summary: Take two locks in opposite orders, and then in the same order.
introduction: >
  Ann sends money to Bob while Bob sends money to Ann. Each locks their own account first, and then the other's. If both
  get their first lock, each waits for the other forever. That is a deadlock.
steps:
  - say: Write a program that makes both transfers.
    run: |
      tenfold up --nodes 1 --shards 2 --protocols none
      cat > transfers.py <<'END'
      import asyncio
      import sys

      from tenfold import Client, Deadlock

      both_have_a_lock = asyncio.Barrier(2)


      async def transfer(sender, receiver):
          accounts = [f"account/{sender}", f"account/{receiver}"]
          first, second = sorted(accounts) if "--sorted" in sys.argv else accounts
          async with Client.from_directory() as client:
              try:
                  async with client.lock.hold(first, owner=sender):
                      print(sender, "has", first)
                      if "--sorted" not in sys.argv:
                          await both_have_a_lock.wait()  # Force the unlucky timing.
                      async with client.lock.hold(second, owner=sender):
                          print(sender, "has both locks, and transfers")
              except Deadlock as error:
                  print(sender, "gives up:", error.message)


      async def main():
          await asyncio.gather(transfer("ann", "bob"), transfer("bob", "ann"))


      asyncio.run(main())
      END
    quiet: true
  - say: Run both transfers at once.
    run: python transfers.py
    expect:
      - '^(?P<victim>\w+) gives up: .*waits for .*, which \w+ holds; .*waits for'
      - '^(?P<winner>\w+) has both locks'
    require: [victim != winner]
    then: >
      The lock service found the cycle in the graph of who waits for whom. It failed the request of <<victim>>, whose lock
      then became free for <<winner>>. Without such detection, only a timeout ends a deadlock.
  - say: Now both take the locks in alphabetical order.
    run: python transfers.py --sorted
    expect: [ann has both locks, bob has both locks]
conclusion: >
  Both transfers succeeded, one after the other. With one order for all locks, a waiter only ever waits for a later lock,
  so no cycle can form. `client.lock.hold([a, b])` takes several locks in such an order.
reading: [locks]
