"""Races between the HTTP requests of a web application. See docs/internals/request-races.md."""
