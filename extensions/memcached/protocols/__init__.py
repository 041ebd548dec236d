"""The protocols of this extension."""
