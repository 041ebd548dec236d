"""What both jobs of this package share: run directories, running clusters, recovery, and the frame of reports."""
