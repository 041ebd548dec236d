"""Learn which libraries a command imports, and import them ahead of its later runs."""
