"""The JSON API of Google Cloud Storage, over the same buckets as S3.

`endpoint` authenticates a request, and `dialects` rewrites some of the Java and Go clients. `routes` finds its
operation, refuses what the handler would ignore, and authorizes it.

The handlers are in `buckets`, `objects`, `listings`, `uploads`, `resumable`, `copies` and `batches`.
"""
