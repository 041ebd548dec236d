"""`tenfold chaos run`: its options, the experiment that they describe, and its presets."""
