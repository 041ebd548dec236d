topic: CDN
summary: Send a client to the edge in its own region, and then kill that edge.
needs: [curl]
ports: [A]
introduction: >
  No cache makes light faster, so a CDN has edges in many regions and sends each client to the nearest one. Real CDNs do
  that with DNS or anycast. This one uses a redirect, and recognizes a client's region by its address.
steps:
  - say: Start an origin server, and edges in two regions.
    run: |
      python -m tenfold.examples.web_server origin $A &
      tenfold up --nodes 3 --shards 1
      tenfold edge apply - <<END
        services:
          origin: 127.0.0.1:$A
        routes:
          /: {services: origin, policies: [nearest, cache]}
        regions:
          america: {nodes: [n1], clients: 127.1.0.0/16}
          europe: {nodes: [n2], clients: 127.2.0.0/16}
      END
      eval "$(tenfold env)"
      edge_of() { tenfold edge status --json | python -c "import json, sys; print(*(e['address'] for e in json.load(sys.stdin) if e['node'] == '$1'))"; }
      from_europe() { curl -fsS --interface 127.2.0.9 -w '%{http_code} from %{url_effective} in %{time_total} s\n' "$@"; }
    quiet: true
  - say: Reach every edge once, so that each announces its own address.
    run: |
      for n in $(seq 12); do curl -fsS $TENFOLD_EDGE_URL/ready; done
      america=$(edge_of n1) europe=$(edge_of n2)
      curl -fsS --fail-early $america/static/map $europe/static/map
    repeat: true
    quiet: true
  - say: >
      Our client is in Europe. All nodes are really on this machine, so give the American edge its distance as a delay.
      Then ask that edge for a file, and follow its redirect.
    run: tenfold fault slow edge --node n1 --by 300ms --for 1h > /dev/null
  - run: |
      echo "America is $america, and Europe is $europe"
      from_europe -L $america/static/map
    repeat: true
    expect: ['Europe is (?P<europe>\S+)', '200 from http://(?P<served>[^/]+)\S+ in (?P<far>\d+\.\d{3})']
    require: [served == europe, far >= 0.29]
    then: The request took <<far>> s, because it went to America before it was sent to Europe.
  - say: Further requests go straight to the European edge.
    run: from_europe $europe/static/map
    repeat: true
    expect: ['200 from \S+ in (?P<near>\d+\.\d{3})']
    require: [near < 0.25]
    then: This took <<near>> s. The edge is near, and has a copy of its own.
  - say: Kill the European edge, and ask America again.
    run: tenfold kill n2
  - run: from_europe $america/static/map
    repeat: true
    expect: ['200 from \S+ in (?P<fallback>\d+\.\d{3})']
    require: [fallback >= 0.29]
conclusion: >
  America noticed that Europe is down, and served the file itself in <<fallback>> s. Losing an edge costs its users time,
  but not the service. Until the health checks notice, clients are still sent to the dead edge.
reading: [edge, endpoint-faults]
