topic: Search
summary: Look into a search index, miss a document, and find it by stemming.
introduction: >
  A search engine does not read the documents to answer a query. It splits each one into terms beforehand
  (tokenization), and keeps for each term the list of documents that contain it. That is the inverted index.
steps:
  - say: Index three short posts.
    run: |
      tenfold up --nodes 1 --shards 1
      cat > posts.json <<'END'
      {"id": "a", "text": "Running in the rain"}
      {"id": "b", "text": "She runs a bakery"}
      {"id": "c", "text": "The rain has stopped"}
      END
      tenfold search load posts.json --index plain --id id
    quiet: true
  - say: Look up some words in the index.
    run: tenfold search show-terms plain text 'The rain Running runs run'
    expect: ['^rain +rain +2 .*a.*c', '^Running +running +1 ', '^run +run +0']
    then: The default analyzer only splits the text and lowers its case. "running", "runs" and "run" are three terms.
  - say: So this search finds nothing, although two posts are about running.
    run: tenfold search run --index plain
    expect: ['^0 found']
  - say: Index the same posts with the English analyzer.
    run: |
      tenfold search create stemmed --fields text:text --analyzer english
      tenfold search load posts.json --index stemmed --id id > /dev/null 2>&1
      tenfold search show-terms stemmed text 'The rain Running runs bakery'
      tenfold search run --index stemmed
    expect: ['^Running +run +2 ', '^runs +run +2 ', '^2 found']
    then: >
      Stemming reduces each word to a stem, in documents and queries alike. A stem need not be a word, as "bakeri" shows.
      "The" is a stop word, and was dropped.
  - say: A typing error is in no list. With `~`, a fuzzy search also takes the terms that are nearly the same.
    run: |
      tenfold search bakkery --index plain
      tenfold search 'bakkery~' --index plain
    expect: ['^0 found', She runs a bakery]
conclusion: >
  "bakkery" has the edit distance 1 from "bakery": one letter must be inserted, deleted or replaced. The analyzer decides
  what can be found, and it runs when a document is written. To change it, you must index everything again.
reading: [search]
