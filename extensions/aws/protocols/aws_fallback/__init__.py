"""Forwards the requests for AWS services that Tenfold lacks to the emulator that `--aws-fallback` names."""
