topic: Streams
summary: Count clicks per minute, and deliver one of them late.
introduction: >
  A stream never ends, so it is aggregated in windows, such as one for each minute. A record belongs to the minute in
  which it happened, its event time. It may arrive much later, so the processor must decide how long to wait.
steps:
  - say: Create a topic, and a program that sends clicks with given event times.
    run: |
      tenfold up --nodes 1 --shards 1
      tenfold stream create clicks --partitions 1
      cat > clicks.py <<'END'
      import asyncio
      import sys
      from datetime import UTC, datetime

      from tenfold import Client


      async def main():
          async with Client.from_directory() as client:
              for time in sys.argv[1:]:
                  happened = datetime.fromisoformat(f"2020-01-01T{time}").replace(tzinfo=UTC)
                  await client.stream.produce("clicks", "click", key="ad", time=happened)


      asyncio.run(main())
      END
    quiet: true
  - say: Five clicks arrive in this order. The last one comes from a phone that was offline, and happened at 12:00:50.
    run: python clicks.py 12:00:10 12:00:40 12:01:05 12:01:45 12:00:50
  - say: Count them by minute. Close each window once a record is 10 seconds past its end.
    run: tenfold stream windows clicks --seconds 60 --lateness 10
    expect: ['T12:00:00\S* to \S+\t2\t']
    then: >
      The first minute has two clicks instead of three. The click at 12:01:45 had closed its window before the late
      one arrived.
  - say: Process the same records again, but wait for two minutes.
    run: tenfold stream windows clicks --seconds 60 --lateness 120
    expect: ['T12:00:00\S* to \S+\t3\t']
conclusion: >
  Now the count is right, but on a live stream every result would come two minutes after its window. The point up to
  which a processor considers its input complete is called the watermark. It trades completeness against delay.
reading: [streams, compatibility]
