"""The preset `chaos run blob`. Without this extension, that command runs the workload `blob`."""
