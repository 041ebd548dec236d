topic: Databases
summary: Ask a table of documents a question that its key cannot answer, and then a graph.
introduction: >
  A store like DynamoDB or Cassandra groups documents by a partition key, and orders each group by a sort key. This
  scales well, because a query reads one partition. In return, you must design the keys for the questions.
steps:
  - say: Store who follows whom, with the user as the partition key.
    run: |
      tenfold up --nodes 1 --shards 2
      cat > follows.json <<'END'
      {"user": "ann", "follows": "bob", "since": 2021}
      {"user": "ann", "follows": "cem", "note": "from school"}
      {"user": "bob", "follows": "dee"}
      {"user": "cem", "follows": "dee"}
      END
      tenfold items create plain --partition user --sort follows
      tenfold items load follows.json --table plain
    quiet: true
  - say: Whom does Ann follow? That is one partition. Its documents need not have the same fields.
    run: tenfold items query plain ann
    expect: ['"follows": ?"bob"', from school]
  - say: Who follows Dee? Her followers are in other users' partitions, so you must scan the whole table.
    run: |
      tenfold items dump plain > all.json
      echo "read $(wc -l < all.json) documents to find $(grep -c '"dee"' all.json)"
    expect: ['read (?P<read>\d+) documents to find 2']
    then: With <<read>> documents that is cheap. With a billion, it reads every shard for each such question.
  - say: A secondary index stores the same documents again, under another partition key.
    run: |
      tenfold items create indexed --partition user --sort follows --index followers=follows,user
      tenfold items load follows.json --table indexed
    quiet: true
  - run: tenfold items query indexed dee --index followers
    repeat: true
    expect: ['"user": ?"bob"', '"user": ?"cem"']
  - say: >
      Whom should Ann follow next? With tables, that takes another query for each person whom she follows. A graph
      database stores the links themselves, and follows them in one query.
    run: |
      tenfold graph 'CREATE (ann:User {name: "ann"}), (dee:User {name: "dee"}),
        (ann)-[:FOLLOWS]->(:User {name: "bob"})-[:FOLLOWS]->(dee), (ann)-[:FOLLOWS]->(:User {name: "cem"})-[:FOLLOWS]->(dee)'
      tenfold graph 'MATCH (:User {name: "ann"})-[:FOLLOWS*2]->(next) RETURN next.name, count(*) AS paths'
    expect: ['dee\W+2']
conclusion: >
  Each model makes some questions cheap. A partition key serves one access pattern, and each further pattern costs an
  index, which every write must update. SQL and graphs answer new questions, but are harder to shard.
reading: [items, mongodb, cassandra, graph]
