"""`tenfold chaos test`: run the user's own program under faults, and then the user's check."""
