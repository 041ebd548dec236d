"""The output of an experiment for people: the terminal summary, the Markdown and HTML reports, and plots."""
