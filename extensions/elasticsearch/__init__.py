"""The Elasticsearch protocol, on search."""
