"""The dashboard: a local web server and the page that it serves. `tenfold ui` starts it."""
