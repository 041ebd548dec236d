"""A ledger: event sourcing, replay to a past time and a projection."""
