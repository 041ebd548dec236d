topic: Streams
summary: Rebuild a balance by replaying events, and lose their order without a key.
introduction: >
  A queue deletes a message once it is handled. A stream keeps its records in an append-only log, and each reader has
  its own position, the offset. If the log has every change, any state can be rebuilt from it. That is event sourcing.
steps:
  - say: Write four events to a topic, and define a shell function that adds them up.
    run: |
      tenfold up --nodes 1 --shards 2
      tenfold stream create ledger --partitions 3
      printf '%s\n' +100 -30 -50 +5 | tenfold stream produce ledger --key ann --file -
      balance() { awk '{ sum += $1; print $1, "balance:", sum }'; }
    quiet: true
  - say: The topic has four changes to Ann's account. Read them as the consumer group "billing", twice.
    run: |
      tenfold stream consume ledger --group billing --count 4 | balance
      echo "the second time: $(tenfold stream consume ledger --group billing | wc -l) records"
    expect: ['^\+5 balance: 25', 'the second time: 0 records']
    then: The group has stored its offset, so it continues where it stopped. But nothing was deleted.
  - say: What was the balance after the second event? Replay the log up to there.
    run: tenfold stream consume ledger --from earliest --count 2 | balance
    expect: ['-30 balance: 70\n\Z']
    then: A new service, or a corrected one, can start from the beginning in the same way. `--from` also takes a date.
  - say: >
      Order holds only within a partition, and the key chooses the partition. Write the same events to different
      partitions, as can happen without a key. A reader may get those in any order; this one starts with partition 0.
    run: |
      tenfold stream create unordered --partitions 2 > /dev/null
      tenfold stream produce unordered --partition 1 +100 > /dev/null
      printf '%s\n' -30 -50 +5 | tenfold stream produce unordered --partition 0 --file - > /dev/null
      for partition in 0 1; do tenfold stream consume unordered --partition $partition; done | balance
    expect: ['balance: -80']
conclusion: >
  This reader saw an overdraft that never happened. Partitions let many consumers share a topic, so choose as the key the
  thing whose events must stay in order. `tenfold example ledger` is a whole bank that works this way.
reading: [streams, kinesis]
