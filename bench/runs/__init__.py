"""Finished runs of any benchmark: how they are kept, and `tenfold bench diff`, which compares two of them."""
