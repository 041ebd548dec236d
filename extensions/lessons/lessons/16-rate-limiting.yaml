topic: Load balancing
summary: Limit a greedy client, and evade a limit that counts by address.
needs: [curl]
ports: [A]
introduction: >
  A rate limit protects a service, and its other users, from a client that sends too much. The gateway counts requests,
  and answers those above the limit with status 429. What matters most is whom it counts.
steps:
  - say: Start a server, put two limits in front of it, and give API keys to Ann and Bob.
    run: |
      python -m tenfold.examples.web_server A $A &
      tenfold up --nodes 1 --shards 1
      eval "$(tenfold env)"
      tenfold edge apply - <<END
        services:
          api: 127.0.0.1:$A
        routes:
          /ready: api
          /open: {services: api, policies: [{limit: {rate: 3, per_s: 3600, by: address}}]}
          /members: {services: api, policies: [key, {limit: {rate: 3, per_s: 3600, by: consumer}}]}
      END
      ann=$(tenfold edge key ann) bob=$(tenfold edge key bob)
      status() { curl -sS -o /dev/null -w '%{http_code} ' "$@"; }
    quiet: true
  - say: Wait until everything answers.
    run: curl -fsS --fail-early 127.0.0.1:$A $TENFOLD_EDGE_URL/ready
    repeat: true
    quiet: true
  - say: The path /open allows three requests an hour from each address. Send five, and look at a refusal.
    run: |
      for n in 1 2 3 4 5; do status $TENFOLD_EDGE_URL/open; done; echo
      curl -sSi $TENFOLD_EDGE_URL/open | grep -i retry-after
    expect: ['^200 200 200 429 429', '(?i)retry-after: (?P<wait>\d+)']
    then: A polite client now waits <<wait>> seconds. The refused requests never reached the server.
  - say: An impolite client sends each request from another address.
    run: for n in 2 3 4 5 6; do status --interface 127.0.0.$n $TENFOLD_EDGE_URL/open; done
    expect: ['^200 200 200 200 200']
    then: The limit is evaded. It is unfair too, because all people behind one office router share an address.
  - say: The path /members demands an API key, and counts by its owner. Ann tries the same trick, and then Bob sends a request.
    run: |
      for n in 2 3 4 5 6; do status --interface 127.0.0.$n -H "x-api-key: $ann" $TENFOLD_EDGE_URL/members; done; echo
      status -H "x-api-key: $bob" $TENFOLD_EDGE_URL/members
    expect: ['^200 200 200 429 429\n200']
conclusion: >
  Ann is limited wherever she comes from, and Bob is not affected. The counters are replicated, so the limit also holds
  across several gateways. Requests without a login can only be counted by address, or filtered by a firewall.
reading: [edge]
