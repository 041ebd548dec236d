"""Turn a failed run into a finding, with the rules of `causes/`. `findings.py` is the place to start."""
