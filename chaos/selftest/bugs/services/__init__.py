"""The planted bugs of each service, which its workload must detect."""
