"""`tenfold doctor`, which checks whether this host has what a cluster needs."""
