"""Decides how many failures the stored objects survive, from what the shards reference and what the nodes hold."""
