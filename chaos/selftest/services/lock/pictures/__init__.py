"""What the reports show of locks: charts for the page, a Markdown section, and the story of a violation."""
