"""Applies the shortcuts of a run to any Python process that has this folder on its PYTHONPATH.

It then takes the folder off the import path, and imports the `sitecustomize` that it has hidden. An interpreter that is
too old for the rest of the package must still be able to run this file.
"""

import os
import sys

FOLDER = os.path.dirname(os.path.abspath(__file__))
PACKAGE = "tenfold_in_process"


def import_shortcuts():  # type: ignore[no-untyped-def]  # Python 2 has no annotations.
    """Import the package around this folder without adding to the import path, and return its module `shortcuts`."""
    if PACKAGE not in sys.modules:
        package = sys.modules[PACKAGE] = type(sys)(PACKAGE)
        package.__path__ = [os.path.dirname(FOLDER)]
    return __import__(PACKAGE + ".shortcuts").shortcuts


if __name__ == "sitecustomize":
    sys.path[:] = [entry for entry in sys.path if entry != FOLDER]
    if sys.version_info[:2] >= (3, 9):  # noqa: UP036  # A command may start any interpreter.
        import_shortcuts().apply_shortcuts()  # type: ignore[no-untyped-call]  # see above
    elif "TENFOLD_LOAD_LOG" in os.environ:
        with open(os.environ["TENFOLD_LOAD_LOG"], "ab") as log:
            log.write(b"old python\x1e")  # the record `OLD_PYTHON` of load_log.py
    this_module = sys.modules.pop(__name__)
    try:
        __import__(__name__)
    except ImportError as error:
        if getattr(error, "name", __name__) != __name__:
            raise
    finally:
        sys.modules.setdefault(__name__, this_module)  # The import that is running this file expects an entry.
