"""The shapes of `tenfold bench growth`. catalog.py lists them, and runner.py measures one."""
