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

`--postgres` works with Django 3.2 or later, and with SQLAlchemy, whether synchronous or not. It has these limits:

- An SQLite entry of Django's `DATABASES` loses its `OPTIONS`. A PRAGMA that sets an option has no effect.
- SQLAlchemy's databases share the schemas `sqlite_1` to `sqlite_16`, and a lock is awaited for at most 20 s.
- An existing file is neither read nor changed, and deleting a database's file keeps its tables.
- A test fails if it needs SQLite's functions, loose types, unchecked foreign keys or order of rows.
- Postgres may generate an id that a test has chosen itself.
- Subprocesses, `--setup` and direct users of `sqlite3` keep SQLite.
"""
