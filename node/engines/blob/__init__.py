"""The node's side of object storage. docs/internals/blobs.md explains the design.

`store` holds the metadata in a shard's database, and names the modules that handle its requests.
`chunk_service` serves the node's chunk files, which `repair`, `handover`, `audit` and `garbage` maintain.
"""
