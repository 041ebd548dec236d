"""The MongoDB wire protocol. The collections and the query language are in extensions/mongodb/engine.

endpoint.py    starts the server and the maintenance
server.py      connections, and the path of a command through login, access control, faults and metrics
wire.py        OP_MSG and OP_QUERY
login.py       SCRAM-SHA-256
command.py     a parsed command, with typed access to its fields
errors.py      error replies
handshake.py   the commands that describe the server
reads.py       `find`, `aggregate`, `count`, `distinct`, `explain` and cursors
writes.py      `insert`, `update`, `delete` and `findAndModify`
transactions.py  commands inside transactions, `commitTransaction` and `abortTransaction`
schema.py      listing, renaming and dropping, and indexes
collection_options.py  `create` and `collMod`
status.py      `serverStatus`, `dbStats` and `collStats`
defaults.py    the options that are accepted only at their defaults
"""
