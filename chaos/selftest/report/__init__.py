"""The output of `tenfold chaos run` for people: the terminal summary, and the Markdown and HTML reports."""
