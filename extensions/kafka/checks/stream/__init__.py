"""The preset `chaos run stream`. Without this extension, that command runs the workload `stream`."""
