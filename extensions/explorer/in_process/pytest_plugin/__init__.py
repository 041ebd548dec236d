"""The half of a suite's exploration that runs inside pytest. extensions/explorer/README.md describes both.

Apart from the standard library, it imports only pytest, from version 7 on.
"""
