"""The bank workload through MongoDB's transactions."""
