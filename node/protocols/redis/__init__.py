"""The Redis protocol (RESP2 and RESP3) for unmodified clients. `node/engines/cache` executes the commands on keys.

endpoint    starts the engine and listens for clients
stream      parses requests, sends replies in order, and applies backpressure; `inline` parses inline commands
connection  the state of one client; `channels` holds the subscriptions of all clients
dispatch    decides where each command runs
tracker     the keys that a client caches; `invalidations` tells it of their changes

Most other modules hold the commands that concern the connection or the server. Each command is a function whose name is
that of the command, in upper case. COMMAND DOCS returns the function's docstring.

A command returns its RESP-encoded reply. COMMAND SUPPORT reports the text after "Lacks" in its docstring as the part
that is not supported.
"""
