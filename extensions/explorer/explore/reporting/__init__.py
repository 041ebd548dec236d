"""Present a search in the terminal, as JSON and as a page. `reports.py` is the place to start."""
