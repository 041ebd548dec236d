name: photos
cluster: {nodes: 3, shards: 2}

setup: |
  python photos.py setup
  tenfold edge bucket photos --dir "$TENFOLD_DIR"
processes:
  worker:
    command: python photos.py work "$@"
    replicas: 2
  site:
    command: python photos.py serve 0 > "$TENFOLD_SCRATCH/url"
    ready: test -s "$TENFOLD_SCRATCH/url"
command: python photos.py upload "$(cat "$TENFOLD_SCRATCH/url")"
check: python photos.py check "$(cat "$TENFOLD_SCRATCH/url")"

until: command
duration: 60s
timeline:
  # S3 fails three times to store a thumbnail, in the middle of a worker's job.
  - {fault: error, target: s3, op: PutObject, resource: photos/thumbnails/*, skip: 2, first: 3}
  # S3 announces the first upload twice, as it may. That photo must still get only one record.
  - {fault: duplicate, target: s3, resource: photos/originals/*, first: 1}
