"""What the explorer knows about job queues, with one module for each library."""
