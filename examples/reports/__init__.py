"""Daily reports: a job under a distributed lock, and a write-through cache."""
