"""What the requests of a race send out of the application. Start reading at `watching.py`.

These patches lie within the application's calls. They are not in `web`, whose frames mark where an HTTP request begins.
"""
