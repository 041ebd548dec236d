"""Run a function in a forked process."""

import gc
import os
import signal


def error_in_forked_child(use):
    """Run `use` in a forked process and return its error. An alarm kills a child that hangs."""
    read_fd, write_fd = os.pipe()
    # The child must not finalize the garbage of earlier tests: an index writer, for one, would join a thread that the
    # child lacks, and abort. The collector stops before the fork, because the fork's own handlers may trigger it.
    gc.disable()
    child = os.fork()
    if child == 0:
        signal.alarm(10)
        try:
            use()
        except BaseException as error:
            os.write(write_fd, str(error).encode())
        finally:
            os._exit(0)
    gc.enable()
    os.close(write_fd)
    os.waitpid(child, 0)
    with os.fdopen(read_fd) as end:
        return end.read()
