"""The edge workload: HTTP and WebSocket clients, backend services that get killed, and a checker for their history."""
