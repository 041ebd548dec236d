topic: CDN
summary: Serve a file from the edge's cache, even when it is outdated, and purge it.
needs: [curl]
introduction: >
  A content delivery network (CDN) is a layer of caches in front of an origin server. A cache answers by itself for as
  long as its copy is fresh, which is the time to live (TTL). It does not notice if the origin changes meanwhile.
steps:
  - say: Put the edge's cache in front of a bucket, with a TTL of one hour.
    run: |
      tenfold up --nodes 1 --shards 1
      eval "$(tenfold env)"
      tenfold blob create site
      echo 'old logo' | tenfold blob cp - site/logo
      tenfold edge bucket site --ttl 3600
      url=$(tenfold blob presign site/logo --edge)
      fetch() { curl -fsS -D headers.txt "$1" && grep -i cache-status headers.txt; }
    quiet: true
  - say: The origin is a bucket. Download a file through the edge.
    run: fetch "$url"
    repeat: true
    expect: [old logo, fwd=]
    then: '`fwd` means that the edge had no copy, and forwarded the request to the origin.'
  - say: Download it again.
    run: fetch "$url"
    expect: ['hit.*ttl=(?P<ttl>\d+)']
    then: This is a hit, which the edge answered from its memory. The copy is fresh for another <<ttl>> seconds.
  - say: Replace the file at the origin.
    run: |
      echo 'new logo' | tenfold blob cp - site/logo > /dev/null 2>&1
      fetch "$url"
    expect: [old logo, hit]
    then: Users still get the old file, for up to an hour.
  - say: Purge it from the caches.
    run: tenfold edge purge --url $TENFOLD_EDGE_URL/site/logo
  - run: fetch "$url"
    repeat: true
    expect: [new logo]
conclusion: >
  A long TTL spares the origin, and a short one limits how stale a response can be. A purge does not reach the caches of
  browsers. Sites therefore give each version of a file a new name, such as logo.3f2a.png, and cache it for a year.
reading: [edge]
