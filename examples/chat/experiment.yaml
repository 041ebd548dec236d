name: chat
cluster: {nodes: 3, shards: 2}

setup: tenfold stream create chat --partitions 1 --dir "$TENFOLD_DIR"
processes:
  delivery: python chat.py deliver "$@"
  activity: python chat.py count
  server:
    command: python chat.py serve > "$TENFOLD_SCRATCH/server.$TENFOLD_REPLICA"
    replicas: 2
    ready: test -s "$TENFOLD_SCRATCH/server.1" -a -s "$TENFOLD_SCRATCH/server.2"
command: |
  tenfold edge route /chat $(cat "$TENFOLD_SCRATCH"/server.*) --dir "$TENFOLD_DIR"
  python members.py simulate
check: python members.py check

until: command
duration: 60s
timeline:
  # Redis is busy once, when the third message has reached ann's inbox but not yet bob's.
  # The delivery worker exits on the error, and is restarted.
  - {fault: throttle, target: redis, op: XADD, resource: "inbox:bob", skip: 2, first: 1}
