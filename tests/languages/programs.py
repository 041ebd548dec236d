"""The commands of the Java and Go programs that `make test-java-go` and `make test-real-servers` have built.

`runners` tests a page of the manual. Each protocol has a folder here too, which holds its tests and these projects:

- `java`: a `pom.xml` that only lists dependencies, and classes beside it. They can use `QuickStart`.
- `go`: a module with one folder for each program. They can import `quickstart`.
- `node` and `python`: a `package.json` or a `requirements.txt`, whose packages are installed, and programs beside it.
- `ruby`: an application, and the Debian packages that it needs in `debian-packages.txt`.
- `server`: like `java`, for a real server. The tests that start it are marked `real_server`.
"""

import asyncio
from pathlib import Path

from tests.compatibility.across_kill import TIMEOUT_S, started

SOURCES = Path(__file__).resolve().parent
BUILD = Path(__file__).resolve().parents[2] / "build/languages"

# These programs are short-lived, and share a small machine with a cluster.
JVM_OPTIONS = ("-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-Xmx256m")


def built(protocol, project):
    """Return the folder that holds what was built from a project."""
    folder = BUILD / protocol / project
    target = "test-real-servers" if project == "server" else "test-java-go"
    assert (folder / ".built").exists(), f"{protocol}/{project} is not built; run make {target} ONLY={protocol}"
    return folder


def java(protocol, main_class, *arguments, project="java", options=()):
    """Return the command that runs a Java class. `options` are for the JVM, and override the usual ones."""
    folder = built(protocol, project)
    class_path = f"{folder / 'classes'}:{(folder / 'classpath').read_text()}"
    return ["java", *JVM_OPTIONS, *options, "-cp", class_path, main_class, *arguments]


def go(protocol, program, *arguments):
    """Return the command that runs a Go program."""
    return [built(protocol, "go") / program, *arguments]


async def run(command, variables, timeout_s=TIMEOUT_S):
    """Run a program to its end, and return its standard output. It must exit with 0."""
    async with asyncio.timeout(timeout_s), started(command, variables) as process:
        output, _ = await process.communicate(b"")
    assert process.returncode == 0, output.decode()
    return output.decode()
