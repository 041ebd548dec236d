"""The front proxy, through which clients reach the user's own HTTP servers during an experiment."""
