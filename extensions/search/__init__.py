"""Full-text search, with indexes that can follow other services."""
