"""A chat room: WebSockets behind the load balancer, and a stream with several consumer groups."""
