"""`tenfold bench suite`: a pytest suite on real servers, paired with the same suite under `tenfold pytest`."""
