"""Makes a short experiment reach the code that recovers a node, and observes what that code does."""
