"""The preset `chaos run queue`. Without this extension, that command runs the workload `queue`."""
