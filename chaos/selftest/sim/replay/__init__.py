"""`tenfold sim run --page`: record the Raft events of one run, and write a page that steps through them."""
