topic: Load balancing
summary: Keep a shopping cart on one server, and then kill that server.
needs: [curl]
ports: [A, B]
introduction: >
  A server that keeps a user's session in its memory needs all of that user's requests. Each server here counts the
  requests for a path in its memory. Think of that number as the items in a shopping cart.
steps:
  - say: Start the servers A and B, and balance two paths over them.
    run: |
      python -m tenfold.examples.web_server A $A & echo $! > A.pid
      python -m tenfold.examples.web_server B $B & echo $! > B.pid
      tenfold up --nodes 1 --shards 1
      eval "$(tenfold env)"
      tenfold edge route /plain http://127.0.0.1:$A http://127.0.0.1:$B --balance round_robin
      tenfold edge route /sticky http://127.0.0.1:$A http://127.0.0.1:$B --balance round_robin --sticky --health /
    quiet: true
  - say: Wait until everything answers.
    run: curl -fsS --fail-early 127.0.0.1:$A 127.0.0.1:$B $TENFOLD_EDGE_URL/sticky/ready
    repeat: true
    quiet: true
  - say: Add four items through an ordinary load balancer, which takes the servers in turn (round robin).
    run: for item in 1 2 3 4; do curl -sS $TENFOLD_EDGE_URL/plain/cart; done
    expect: ['server A: request 2', 'server B: request 2']
    then: There are two carts, and each has half of the items.
  - say: With sticky sessions, the balancer sets a cookie that names the server. curl keeps it, as a browser does.
    run: |
      for item in 1 2 3 4; do curl -sS -b cookies -c cookies $TENFOLD_EDGE_URL/sticky/cart; done | tee cart.txt
      grep -o 'tenfold-edge.*' cookies
    expect: ['server (?P<first>.): request 4', tenfold-edge]
  - say: The cart is whole. Now kill server <<first>>, and add a fifth item.
    run: |
      pid=$(cat $(grep -om1 '[AB]' cart.txt).pid)
      kill $pid; wait $pid || true
      curl -sS -b cookies -c cookies $TENFOLD_EDGE_URL/sticky/cart
    expect: ['server (?P<second>.): request 1 ']
    require: [first != second]
    then: The balancer retried on server <<second>>, so the request succeeded. But the four items are gone.
  - say: Health checks take the dead server out of the rotation.
    run: tenfold edge status
    repeat: true
    expect: ['127\.0\.0\.1:\d+.*(down|health|refused)']
conclusion: >
  Sticky sessions hide state in a server until that server dies or is replaced. Keep sessions in a shared store such as
  Redis instead. Any server can then answer any request, and you can add or remove servers freely.
reading: [edge, redis]
