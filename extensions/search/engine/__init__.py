"""The search engine: replicated documents in SQLite, and the tantivy index that each replica builds from them.

`store` holds the documents, `indexer` copies them into a `shard_index`, and `search_service` answers searches. `query`
and `aggregation` implement Elasticsearch's query DSL and aggregations. See extensions/search/README.md.

A *slot* is the field of tantivy's schema that stores a mapped field.
"""
