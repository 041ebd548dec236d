"""Collections of documents, and the MongoDB protocol."""
