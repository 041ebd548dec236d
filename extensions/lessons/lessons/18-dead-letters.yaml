topic: Queues
summary: Block a queue with a message that always fails, and move it aside.
introduction: >
  A queue hides a received message for a while. Unless the worker acknowledges it in that time, it is delivered again.
  No job is lost when a worker crashes, but a message that crashes every worker, a poison message, comes back forever.
steps:
  - say: Create a queue that delivers a message again after one second.
    run: |
      tenfold up --nodes 1 --shards 1 --protocols none
      tenfold queue create orders --fifo --visibility 1
      printf '%s\n' poison pizza | tenfold queue send orders --group ann --file -
    quiet: true
  - say: >
      This FIFO queue delivers in order, and has the messages "poison" and "pizza". Three workers in turn receive a
      message and crash without acknowledging it.
    run: for worker in 1 2 3; do tenfold queue receive orders --wait 30 | cut -f2; done
    expect: ['\Apoison\npoison\npoison$']
    then: The pizza is stuck behind the poison message. This is called head-of-line blocking.
  - say: Try again with a dead-letter queue, which takes a message after its second failed delivery.
    run: |
      tenfold queue create dead --fifo
      tenfold queue create guarded --fifo --visibility 1 --max-receives 2 --dead-letters dead
      printf '%s\n' poison pizza | tenfold queue send guarded --group ann --file -
    quiet: true
  - say: Run the same three workers.
    run: for worker in 1 2 3; do tenfold queue receive guarded --wait 30 | cut -f2; done
    expect: ['\Apoison\npoison\npizza$']
  - say: The queue moves again. The failed message is kept, so that someone can examine it.
    run: tenfold queue peek dead
    repeat: true
    expect: [poison]
  - say: >
      Producers retry too, when a reply is lost. If the retry has the same deduplication ID, an idempotency key, the
      queue stores the message once.
    run: |
      tenfold queue create payments > /dev/null
      for try in 1 2; do tenfold queue send payments 'without a key'; done > /dev/null
      for try in 1 2; do tenfold queue send payments 'with a key' --dedup-id order-17; done > /dev/null
      tenfold queue peek payments
    expect: ['without a key.*\n.*without a key.*\n.*with a key.*\n\Z']
conclusion: >
  Delivery is at least once, so a worker must be idempotent: doing a job twice must have the effect of doing it once.
  When the bug is fixed, `tenfold queue redrive dead` sends the dead letters back.
reading: [queues]
