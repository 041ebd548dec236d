"""`tenfold bench compare`: each service beside the real system that it stands in for."""
