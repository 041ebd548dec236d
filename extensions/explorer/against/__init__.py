"""Proxies in front of a user's own Redis or AWS endpoint, through which `--against` replays a finding on that server.

    program --> proxy --> the real server
                  |
                 gate <-- the plan: pass, hold, refuse, or drop the reply

A *gate* shows each request to the scheduler, and waits for its decision; see `gating`. A node has one for its own
protocols. These proxies describe requests with the node's own code, so a plan names the same requests in both places.

`servers` parses the option, `ports` runs the proxies, and explore/command/confirmation.py judges the result.
"""
