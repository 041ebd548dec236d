"""The S3 protocol, on blobs."""
