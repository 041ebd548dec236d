"""A web service through a database failover: timeouts, reconnects and idempotent retries."""
