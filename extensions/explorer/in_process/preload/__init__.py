"""Learn which libraries a command imports, and import them ahead of its later runs.

`import_log` runs in the command, and `libraries` and `random_state` in the preload server. runtime/preloading.py
describes the whole method.
"""
