"""`tenfold bench interfaces`: the cost of each core call through each interface."""
