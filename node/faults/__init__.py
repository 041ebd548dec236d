"""The fault table, infrastructure faults and the request pipeline. See docs/internals/{faults,protocols}.md."""
