"""The one operation of STS that tools call before anything else: GetCallerIdentity."""
