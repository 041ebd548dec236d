"""The endpoint that all AWS services share: signatures, dispatch, STS, and the fallback to another emulator."""
