"""Translation of Elasticsearch's query DSL and Lucene's query syntax to tantivy queries. Start at `translator`."""
