"""Tables of items with indexes and transactions."""
