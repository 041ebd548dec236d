"""The dashboard: a local web server and the page that it serves. README.md explains the design.

- `server`, `guard`: the routes, and who may use them.
- `monitor`, `state`: sampling the cluster, and the document that the page polls.
- `actions`: what the page's buttons do.
- `clients`: the child process behind the button Start clients.
- `services/`: one module for each service that the page can browse.
- `static/`: the page.
"""
