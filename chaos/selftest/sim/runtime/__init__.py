"""Simulated implementations of the event loop, clocks, network and disks that production code runs on."""
