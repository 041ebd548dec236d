"""The planted bugs of streams."""
