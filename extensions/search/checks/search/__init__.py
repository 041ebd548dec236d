"""The search workload, which uses documents as registers, with its simulation and its planted bugs."""
