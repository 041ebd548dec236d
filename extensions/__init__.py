"""The extensions: one folder for each. README.md lists them, and cluster/extensions.py finds their parts."""
