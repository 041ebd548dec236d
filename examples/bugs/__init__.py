"""Five classic bugs of distributed programs, each with its fix and an experiment that tells them apart."""
