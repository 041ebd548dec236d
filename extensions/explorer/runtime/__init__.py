"""Describe a user's program as an experiment, and start, restart and stop its commands. Every command uses this."""
