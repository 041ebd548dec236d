"""`tenfold bench scale`: what a write and an idle second cost as a cluster grows, and what moves when a node joins."""
