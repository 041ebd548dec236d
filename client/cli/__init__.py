"""The `tenfold` command line, built on Typer. See docs/internals/client.md.

`command.py` turns functions into commands, and `output.py` prints results and maps errors to exit codes. The commands
themselves are in `cluster/` (`tenfold up`, `tenfold status`, ...) and `commands/` (`tenfold kv ...`, one package per
group). `loading/` reads the files that commands load.

Slow modules are imported inside the functions that need them, so that every command starts fast.
"""
