"""When faults are injected: at random, in rounds, on a timeline, or staged for probes."""
