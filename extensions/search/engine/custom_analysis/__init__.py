"""The analyzers and normalizers that an index defines in its `analysis` settings. Start at `catalog`."""
