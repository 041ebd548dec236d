topic: Load balancing
summary: Balance connections and requests, and bypass a rule that only layer 7 knows.
needs: [curl]
ports: [A, B, TCP]
introduction: >
  A layer 4 load balancer forwards TCP connections without reading them. A layer 7 load balancer, or API gateway, parses
  HTTP and decides for each request. This lesson puts both in front of the same two servers.
steps:
  - say: Start the servers A and B. `routes` configures layer 7, and `ports` layer 4.
    run: |
      python -m tenfold.examples.web_server A $A &
      python -m tenfold.examples.web_server B $B &
      tenfold up --nodes 1 --shards 1
      eval "$(tenfold env)"
      tenfold edge apply - <<END
        services:
          both: {servers: [127.0.0.1:$A, 127.0.0.1:$B], balance: round_robin}
          only-b: 127.0.0.1:$B
        routes:
          /: both
          /images: only-b
          /admin: {services: both, policies: [key]}
        ports:
          $TCP: both
      END
      layer7=$TENFOLD_EDGE_URL layer4=http://127.0.0.1:$TCP
    quiet: true
  - say: Wait until everything answers.
    run: curl -fsS --fail-early 127.0.0.1:$A 127.0.0.1:$B $layer7 $layer4
    repeat: true
    quiet: true
  - say: Send four requests over one connection to layer 7.
    run: curl -sS "$layer7/page[1-4]"
    expect: [server A, server B]
    then: Each request is balanced separately.
  - say: Do the same at layer 4.
    run: curl -sS "$layer4/page[5-8]"
    expect: ['\Aserver (?P<server>.).*\n(server (?P=server).*\n){3}\Z']
    then: >
      The balancer chose <<server>> when the connection opened, and then only copied bytes. A few busy connections can
      therefore load the servers unevenly.
  - say: Layer 7 can route by path, and demand an API key.
    run: |
      curl -sS "$layer7/images/[1-2]"
      curl -sS -o /dev/null -w '%{http_code}\n' $layer7/admin
    expect: ['\Aserver B.*\nserver B.*\n401$']
  - say: Ask for the protected page at layer 4.
    run: curl -sS $layer4/admin
    expect: ['request 1 for /admin']
conclusion: >
  Layer 4 never saw a path, so it could not apply the rule. Use layer 7 for routing, authentication, caching and retries.
  Use layer 4 for protocols other than HTTP, or to pass encrypted traffic through unread.
reading: [edge]
