"""Workloads of the items service: single items as registers, and transactions in `bank`."""
