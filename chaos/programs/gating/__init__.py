"""Follow a program request by request, and inject faults at exact points. See docs/internals/exploration.md."""
