"""Run a function in a forked process."""

import os
import signal


def error_in_forked_child(use):
    """Run `use` in a forked process and return its error. An alarm kills a child that hangs."""
    read_fd, write_fd = os.pipe()
    child = os.fork()
    if child == 0:
        signal.alarm(10)
        try:
            use()
        except BaseException as error:
            os.write(write_fd, str(error).encode())
        finally:
            os._exit(0)
    os.close(write_fd)
    os.waitpid(child, 0)
    with os.fdopen(read_fd) as end:
        return end.read()
