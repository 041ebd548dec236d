"""Ride dispatch: backpressure, location search, and the race in check-then-act."""
