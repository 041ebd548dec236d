"""Drivers for the baselines that Tenfold is compared with: other servers, their clients, the disk and plain TCP.

The client libraries are optional (`pip install 'tenfold[peers]'`), so each driver imports its library on first use.
"""
