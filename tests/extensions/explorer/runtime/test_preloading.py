"""Python commands behave the same when they are forked, and only harmless libraries are imported ahead of them."""

import json
import os
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import pytest

from tenfold import InvalidArgument
from tenfold.extensions.explorer.runtime.commands import Commands
from tenfold.extensions.explorer.runtime.preloading import Preloader, Shortcuts
from tenfold.extensions.explorer.runtime.python_command import parse_python_command, with_port

TIMEOUT_S = 60
PYTHON = Path(os.environ.get("TENFOLD_TEST_PYTHON", sys.executable))
ORDINARY = Shortcuts(preload=False)


def write(directory, files):
    for name, text in files.items():
        (directory / name).parent.mkdir(parents=True, exist_ok=True)
        (directory / name).write_text(text)
        (directory / name).chmod(0o755)


def parse(directory, command):
    write(
        directory, {"app.py": "", "bin/rq": "#!/opt/python3.9 -s\n", "run": "#!/usr/bin/env python3\n", "sh": "#!/sh"}
    )
    return parse_python_command(command, ["a b"], directory, "bin")


def test_the_port_of_a_server_is_expanded_as_a_shell_would(tmp_path):
    command = with_port("""python app.py -p $PORT "it's :${PORT}" '$PORT'""", "8000")
    assert parse(tmp_path, command).arguments == ("-p", "8000", "it's :8000", "$PORT")
    assert parse(tmp_path, with_port("python app.py $PORTS", "8000")) is None


@pytest.mark.parametrize(
    ("command", "interpreter", "target", "arguments", "variables"),
    [
        ('python app.py "$@" x', "python", "app.py", ("a b", "x"), {}),
        (("python3", "-u", "-W", "error", "-Xdev", "-m", "a.b", "-u"), "python3 -u -W error -Xdev", "a.b", ("-u",), {}),
        ("A=1 B='x y' exec python app.py '$@' C=\"\"", "python", "app.py", ("$@", "C="), {"A": "1", "B": "x y"}),
        ("rq worker", "/opt/python3.9 -s", "bin/rq", ("worker",), {}),
        ("./run", "python3", "./run", (), {}),
    ],
)
def test_a_python_command_is_recognised(tmp_path, command, interpreter, target, arguments, variables):
    python = parse(tmp_path, command)
    assert " ".join(python.interpreter) == interpreter
    assert (python.target.removeprefix(f"{tmp_path}/"), python.arguments) == (target, arguments)
    assert python.variables == variables


@pytest.mark.parametrize(
    "command",
    [
        *("python app.py > out", "python app.py; true", "python app.py\ntrue", "python app.py *", "A=~ python app.py"),
        *('python app.py "$A"', 'python app.py "$@"x', "python -c pass", "python -S app.py"),
        *("python", "python -m", "python -W", "./sh", "missing", "A=1", "'A'=1 python app.py", ""),
    ],
)
def test_any_other_command_is_left_to_the_shell(tmp_path, command):
    assert parse(tmp_path, command) is None


@pytest.fixture
def preloader(tmp_path):
    with closing(Preloader((), tmp_path, TIMEOUT_S)) as preloader:
        yield preloader


async def run(directory, command, preloader, shortcuts=None, **variables):
    """Return the exit code and the output of one run. The folder `site-packages` stands for installed libraries."""
    variables |= {"PATH": f"{PYTHON.parent}:{os.defpath}", "PYTHONPATH": str(directory / "site-packages")}
    commands = Commands(directory, {"LC_ALL": "C.UTF-8", **variables}, (), directory, preloader, shortcuts)
    started = commands.start("command", command)
    await started.finish(TIMEOUT_S)
    await commands.kill_all()
    return started.exit_code, started.output()


DESCRIBE = """#!/usr/bin/env python
import os, sys
print("colorsys" in sys.modules)
import colorsys
print(sys.argv, sys.path, sys.flags, __name__, __file__, __spec__ and __spec__.name, os.environ.get("A"))
raise KeyError(1)
"""


@pytest.mark.long
@pytest.mark.parametrize("command", ["python app.py 1", "A=1 python -O -m app 1", "./app.py", "python -I app.py"])
async def test_a_forked_command_differs_only_in_what_is_imported(tmp_path, preloader, command):
    write(tmp_path, {"app.py": DESCRIBE})
    exit_code, output = await run(tmp_path, command, None)
    assert exit_code == 1 and output.startswith("False\n")
    await run(tmp_path, command, preloader, ORDINARY)
    if "-I" in command:  # It ignores PYTHONPATH, so only a forked run can log its imports.
        await run(tmp_path, command, preloader)
    exit_code, forked_output = await run(tmp_path, command, preloader)
    assert (exit_code, forked_output.replace("/./", "/")) == (1, output.replace("False", "True", 1).replace("/./", "/"))
    assert (await run(tmp_path, command, preloader, ORDINARY))[1] == output


LIBRARIES = {
    "harmless": "import socket; socket.socket().close()",
    "with_thread": "import threading; threading.Thread(target=threading.Event().wait, daemon=True).start()",
    "ends_thread_before_fork": (
        "import os, threading, time\n"
        "done = threading.Event(); thread = threading.Thread(target=done.wait, daemon=True); thread.start()\n"
        "def end():\n"
        "    done.set()\n"
        "    while os.path.exists(f'/proc/self/task/{thread.native_id}'): time.sleep(0.001)\n"
        "os.register_at_fork(before=end)"
    ),
    "with_socket": "import socket; listener = socket.socket()",
    "connects": "import socket\nwith socket.socket(socket.AF_UNIX) as s: s.connect_ex('missing')",
    "needs_thread": "import with_thread",
    "needs_own": "try: import settings\nexcept ImportError: pass",
    "reads_variable": "import os; MODE = os.environ.get('MODE')",
    "installed_program": "",
    "seeds_generator": "import random; generator = random.Random()",
    "needs_generator": "import seeds_generator",
    "uses_shared_generator": "import random; PREFIX = random.random()",
    "takes_uuid": "import uuid; WORKER = uuid.uuid4()",
    "takes_secret": "import secrets; SEED = secrets.randbits(64)",
    "reads_device": "with open('/dev/urandom', 'rb') as device: SEED = device.read(8)",
    "reads_clock": "from time import time_ns; SEED = time_ns()",
    "draws_later": "import multiprocessing, random, tempfile; tempfile.gettempdir(); draw = random.random",
    "last": "",
}


@pytest.mark.long
async def test_only_harmless_libraries_are_preloaded(tmp_path, preloader):
    names = ["settings", *LIBRARIES]
    program = f"import os, sys; print(*(name for name in {names} if name in sys.modules)); os.environ['MODE'] = 'a'\n"
    write(tmp_path, {"app.py": program + "import " + ", ".join(names), "settings.py": ""})
    write(tmp_path / "site-packages", {f"{name}.py": source for name, source in LIBRARIES.items()})
    metadata = {"direct_url.json": json.dumps({"url": "file:///app"}), "RECORD": "installed_program.py,,"}
    write(tmp_path / "site-packages/app-1.dist-info", metadata)
    assert await run(tmp_path, "python app.py", preloader, ORDINARY) == (0, "\n")
    assert await run(tmp_path, "python app.py", preloader) == (0, "harmless ends_thread_before_fork draws_later last\n")


@pytest.mark.long
async def test_nothing_is_preloaded_ahead_of_a_monkey_patch(tmp_path, preloader):
    program = "import sys; print('colorsys' in sys.modules); import gevent, colorsys"
    write(tmp_path, {"app.py": program, "site-packages/gevent.py": ""})
    await run(tmp_path, "python app.py", preloader, ORDINARY)
    assert await run(tmp_path, "python app.py", preloader) == (0, "False\n")


@pytest.mark.long
async def test_a_program_whose_module_the_server_would_hide_runs_as_before(tmp_path, preloader):
    write(tmp_path, {"app.py": "import select", "select.py": "print('mine')"})
    for shortcuts in (ORDINARY, Shortcuts()):
        assert await run(tmp_path, "python app.py", preloader, shortcuts) == (0, "mine\n")
    assert "own select" in preloader.failures["app.py"]


@pytest.mark.long
async def test_named_modules_are_preloaded_from_the_first_run_and_must_exist(tmp_path):
    write(tmp_path, {"app.py": "import sys; print('models' in sys.modules); import models", "models.py": ""})
    with closing(Preloader(["models"], tmp_path, TIMEOUT_S)) as preloader:
        assert [await run(tmp_path, "python app.py", preloader) for _ in range(2)] == [(0, "True\n")] * 2
    refusal = pytest.raises(InvalidArgument, match="python cannot import missing: ModuleNotFoundError")
    with closing(Preloader(["missing"], tmp_path, TIMEOUT_S)) as preloader, refusal:
        await run(tmp_path, "python app.py", preloader)


@pytest.mark.long
async def test_a_named_module_with_a_generator_is_not_preloaded(tmp_path):
    write(tmp_path, {"app.py": "import ids; print(ids.new())", "ids.py": "import random; new = random.Random().random"})
    with closing(Preloader(["ids"], tmp_path, TIMEOUT_S)) as preloader:
        assert await run(tmp_path, "python app.py", preloader) != await run(tmp_path, "python app.py", preloader)
        assert preloader.failures["app.py"].startswith("ids takes a random value")


@pytest.mark.extended
@pytest.mark.parametrize("library", ["boto3", "redis", "pymongo", "psycopg", "elasticsearch", "celery.app.base"])
async def test_the_usual_clients_are_still_preloaded(tmp_path, preloader, library):
    write(tmp_path, {"app.py": f"import sys; print({library!r} in sys.modules); import {library}"})
    await run(tmp_path, "python app.py", preloader, ORDINARY)
    assert await run(tmp_path, "python app.py", preloader) == (0, "True\n")


@pytest.mark.long
async def test_botocore_reads_no_service_model_again(tmp_path, preloader):
    program = """
import sys, botocore.session
sys.addaudithook(lambda event, details: event == "open" and "service-2" in str(details[0]) and print("read"))
botocore.session.Session().get_service_model("sqs")
"""
    write(tmp_path, {"app.py": program})
    assert (await run(tmp_path, "python app.py", preloader, ORDINARY))[1].startswith("read\n")
    assert await run(tmp_path, "python app.py", preloader) == (0, "")


RETRY = """
import time
time.sleep = print
from urllib3 import Retry
Retry(backoff_factor=1).increment(error=OSError()).increment(error=OSError()).sleep()
"""


@pytest.mark.long
@pytest.mark.parametrize("command", ["python app.py", "true && python app.py"])
async def test_short_backoff_is_switched_for_each_run_and_keeps_another_sitecustomize(tmp_path, preloader, command):
    write(tmp_path, {"site-packages/sitecustomize.py": "import builtins; builtins.MARK = 'kept'"})
    (tmp_path / "app.py").write_text(RETRY + "print(MARK)")
    for preload, is_short in ((False, True), (True, True), (True, False), (False, False)):
        _, output = await run(tmp_path, command, preloader, Shortcuts(preload, is_short))
        pause_s, mark = output.split()
        assert (float(pause_s), mark) == (0.01 if is_short else 2, "kept")


@pytest.mark.long
def test_a_seed_that_a_compiled_module_takes_is_noticed():
    program = (
        "from tenfold.extensions.explorer.in_process.preload.random_state import DrawWatcher\n"
        "watcher = DrawWatcher(); watcher.start(); import numpy.random; print(watcher.find_drawing_module())"
    )
    assert subprocess.check_output([sys.executable, "-c", program], text=True).startswith("numpy.random")
