"""`tenfold bench diff`: compare two runs of any benchmark."""
