topic: Sharding
summary: Add a node, and count the keys that move with a hash ring and with modulo.
introduction: >
  A cluster must decide which node stores a key. The obvious rule is the key's hash modulo the number of nodes.
  Consistent hashing instead places keys and nodes on one ring, so that a new node takes a few ranges and the rest stay
  where they are.
steps:
  - say: Start four nodes. Each shard has only one replica here, so that each key has one place.
    run: tenfold up --nodes 4 --shards 10 --replicas 1 --protocols none
    quiet: true
  - say: A key's hash is its position on the ring. The ring is cut into ten equal ranges, the shards.
    run: |
      seq 1000 > users.txt
      tenfold kv load users.txt --prefix user > /dev/null 2>&1
      keys=$(tenfold kv scan --keys-only)
      tenfold kv locate $keys --json > before.json
      tenfold kv locate $(head -3 <<< "$keys")
    expect: ['^user/\d+ +[0-9a-f]{16} +\d+ +n\d']
  - say: Add a fifth node. It gets positions on the ring, and takes shards from the fullest nodes.
    run: |
      tenfold node add > /dev/null 2>&1
      tenfold ring --positions
    expect: ['n5 at [0-9a-f]{8}.* n5$']
    then: >
      On a plain ring, a shard belongs to the next node clockwise, so n5 would take only the shards where it comes first.
      Tenfold departs from that where it would load the nodes unevenly.
  - say: Which keys moved? Compare their places, and calculate from the same hashes what modulo would have done.
    run: |
      tenfold kv locate $keys --json > after.json
      python - <<'END'
      import json
      from collections import Counter

      before, after = json.load(open("before.json")), json.load(open("after.json"))
      moves = Counter((a["shard"], *a["replicas"], *b["replicas"]) for a, b in zip(before, after) if a["replicas"] != b["replicas"])
      for (shard, source, target), keys in sorted(moves.items()):
          print(f"shard {shard}: {keys} keys moved from {source} to {target}")
      hashes = [int(key["hash"], 16) for key in before]
      print("ring:  ", moves.total(), "keys moved")
      print("modulo:", sum(h % 4 != h % 5 for h in hashes), "keys would move")
      END
      tenfold kv count
    expect: ['^ring: +(?P<ring>\d+)', '^modulo: (?P<modulo>\d+)', '^1000$']
    require: [ring > 0, ring < 350, modulo > 700]
conclusion: >
  The ring moved <<ring>> of the 1000 keys, and none was lost. A fifth is the least that fills a fifth node. Modulo
  would move <<modulo>>, most of them between the old nodes: in a cache, each of them would be a miss. After any
  `tenfold node add`, `tenfold explain moves` says which shards moved, and why.
reading: [explain, internals/placement, operations]
