"""The Cloud Storage protocol, on blobs."""
