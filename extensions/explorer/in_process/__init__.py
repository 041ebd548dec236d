"""Code that runs in the user's interpreter, where Tenfold need not be installed.

It uses only the standard library, and supports Python 3.9 onwards. Its modules import each other by relative imports,
so the package works under any name.
"""
