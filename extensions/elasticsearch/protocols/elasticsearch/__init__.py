"""The Elasticsearch and OpenSearch REST API.

`endpoint` receives requests and `dispatch` routes them to a handler. `coordinator` sends a search to the shards and
merges their results. The indexes themselves are in extensions/search/engine. See extensions/search/README.md.
"""
