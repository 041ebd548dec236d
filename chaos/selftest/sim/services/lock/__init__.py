"""The planted bugs of locks."""
