"""Programs whose callbacks start work that outlasts the main thread. They use only the API of the last release.

    python callbacks.py ADDRESS NAME PROGRAM

runs one program, with NAME for its queue or key. The work prints "finished" if the interpreter waits for it.
"""

import asyncio
import atexit
import io
import sys
import threading
from concurrent.futures import ThreadPoolExecutor

from tenfold import Client, SyncClient

WORK_S = 1
"""An interpreter that does not wait for the work has reached its last exit handler by then."""

has_begun = threading.Event()
is_exiting = threading.Event()
is_too_late = threading.Event()


def finish():
    if not is_too_late.wait(WORK_S):
        print("finished", flush=True)


def work():
    threading.main_thread().join()
    finish()


def start_thread(*_):
    threading.Thread(target=work).start()
    has_begun.set()
    return b"value"


def start_timer(_):
    threading.Timer(0, work).start()


def start_executor(_):
    ThreadPoolExecutor(1).submit(finish)


def start_endless_thread(_):
    threading.Thread(target=threading.Event().wait).start()
    has_begun.set()


async def start_thread_from_the_event_loop(_):
    start_thread()


def start_thread_during_the_exit(_):
    has_begun.set()
    is_exiting.wait()
    is_too_late.wait(WORK_S)  # The client's exit handler begins meanwhile.
    start_thread()


def hang():
    has_begun.set()
    threading.Event().wait()


class File(io.BufferedReader):
    """A seekable file, which the client reads in its own threads."""

    def read(self, size=-1):
        if not has_begun.is_set():
            start_thread()
        return super().read(size)


def handle(client, name, handler):
    client.queue.send(name, "job")
    client.queue.consume(name, handler, idle=0.2)


async def handle_asynchronously(address, name, handler):
    async with Client([address]) as client:
        await client.queue.send(name, "job")
        await client.queue.consume(name, handler, idle=0.2)


def leave_a_handler_running(address, name):
    loop = asyncio.new_event_loop()
    loop.task = loop.create_task(handle_asynchronously(address, name, start_thread_during_the_exit))
    loop.run_until_complete(asyncio.to_thread(has_begun.wait))
    atexit.register(is_exiting.set)  # This one runs first.


def upload(client, name):
    client.blob.create(name)
    client.blob.put(name, "key", File(io.BytesIO(b"content")))


def in_daemon(function, *arguments):
    threading.Thread(target=function, args=arguments, daemon=True).start()
    has_begun.wait()


def asynchronous(handler):
    return lambda address, name: asyncio.run(handle_asynchronously(address, name, handler))


def blocking(use):
    def program(address, name):
        client = SyncClient([address])
        client.start()  # It stays open, so its idle threads must not keep the program alive.
        use(client, name)

    return program


PROGRAMS = {
    "handler's thread": asynchronous(start_thread),
    "handler's timer": asynchronous(start_timer),
    "handler's executor": asynchronous(start_executor),
    "handler's thread during the exit": leave_a_handler_running,
    "SyncClient, handler's thread": blocking(lambda client, name: handle(client, name, start_thread)),
    "SyncClient, async handler's thread": blocking(
        lambda client, name: handle(client, name, start_thread_from_the_event_loop)
    ),
    "loader's thread": blocking(lambda client, name: client.cache.load(name, start_thread)),
    "file's thread": blocking(upload),
    "hung loader": blocking(lambda client, name: in_daemon(client.cache.load, name, hang)),
    "endless thread of a daemon's handler": blocking(
        lambda client, name: in_daemon(handle, client, name, start_endless_thread)
    ),
}

if __name__ == "__main__":
    atexit.register(is_too_late.set)
    PROGRAMS[sys.argv[3]](*sys.argv[1:3])
