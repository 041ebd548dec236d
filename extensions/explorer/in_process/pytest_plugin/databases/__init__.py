"""Give a suite the Postgres databases that it needs, without a change to its files.

module             job
hooks              installs the others, and tells them when runs and shared fixtures begin and end
missing            creates a database that a client asks for
django_sqlite      with --postgres, replaces the SQLite databases in Django's settings
sqlalchemy_sqlite  with --postgres, replaces the SQLite engines of SQLAlchemy
schemas            decides which schema stands for each of those engines' databases
sqlite_statements  recognises the statements that only configure SQLite
drivers            says how to install a missing driver
server             runs a statement on the cluster's Postgres, whichever driver the project has
"""
