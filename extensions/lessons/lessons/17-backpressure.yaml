topic: Queues
summary: Send faster than a worker can work, with and without a limit on the queue.
introduction: >
  A queue absorbs a burst, so that workers can go at their own pace. It cannot absorb a lasting overload: it only grows,
  and every job waits longer. Backpressure limits the queue, and tells the producer to slow down.
steps:
  - say: Create two queues, and a program that overloads one.
    run: |
      tenfold up --nodes 1 --shards 1 --protocols none
      tenfold queue create unbounded
      tenfold queue create bounded --max-length 5
      cat > overload.py <<'END'
      import sys

      from tenfold import QueueFull, SyncClient

      queue, refused, waits = sys.argv[1], 0, []
      with SyncClient.from_directory() as client:
          for turn in range(60):
              for job in range(3):  # Three jobs arrive ...
                  try:
                      client.queue.send(queue, f"{turn}")
                  except QueueFull:
                      refused += 1
              message = client.queue.receive(queue, wait=10)  # ... in the time that the worker needs for one.
              waits.append(turn - int(message.body))
              client.queue.ack(message)
      print("turns that every tenth job waited:", waits[9::10])
      print("refused:", refused)
      END
    quiet: true
  - say: In each of 60 turns, three jobs arrive and the worker finishes one. First the queue has no limit.
    run: |
      python overload.py unbounded
      tenfold queue list --prefix unbounded
    expect: ['(?P<long>\d+)\]', 'refused: 0', '^unbounded +120']
    then: >
      Every send succeeded, so the producer noticed nothing. But the last job waited <<long>> turns, and the wait keeps
      growing. Sooner or later the worker only does jobs whose senders have given up.
  - say: Now the queue holds at most five jobs.
    run: |
      python overload.py bounded
      tenfold queue send bounded one-more > /dev/null
      tenfold queue send bounded too-many
    fails: true
    expect: ['(?P<short>\d+)\]', 'refused: (?P<refused>\d+)', QueueFull]
    require: [short <= 5, long >= 30, refused > 100]
conclusion: >
  The worker did the same 60 jobs, but the last one waited <<short>> turns instead of <<long>>. The <<refused>> others
  were refused at once, so that their senders can retry later or show an error. Only more workers would get more done.
reading: [queues]
