"""The edge: an HTTP gateway with a cache, rate limits and a firewall."""
