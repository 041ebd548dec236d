"""Writers of the cache that race with each other and with writers of its store, real or simulated."""
