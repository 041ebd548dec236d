"""The parts from which every report is built: HTML markup, the frame of a page, its charts, and plots."""
