"""`tenfold demo`: an experiment, and a ticket shop under faults."""
