"""`tenfold bench diff`: compare two runs of any benchmark, or of `chaos run`."""
