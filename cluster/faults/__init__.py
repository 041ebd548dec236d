"""Fault rules, and the controller that sets them on the nodes of a running cluster."""
