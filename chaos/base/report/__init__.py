"""The parts of every report: one model of its content, the renderers for HTML, Markdown and terminals, and plots."""
