"""Runs one fuzz target under atheris, which is guided by coverage: `python -m tests.fuzz.run TARGET`.

A failure does not end the run. The shortest input for each place that fails is saved under `findings/`, beside its
traceback. The corpus is kept, so the next run continues from it. The exit code is 1 if anything was found.
"""

import argparse
import hashlib
import importlib
import json
import os
import resource
import sys
import time
import traceback
from pathlib import Path

from tests.fuzz.inputs import TARGET_MODULES, TARGET_NAMES

INPUT_CPU_S_MAX = 1.0
"""The shortest election timeout: a parser that takes longer can cost a node its leaderships."""
INPUT_MEMORY_MIB_MAX = 200
HANG_S = 120


def peak_memory_mib():
    return resource.getrusage(resource.RUSAGE_SELF).ru_maxrss // 1024


class Campaign:
    """Feeds inputs to a target's `check` until its CPU time is used up, and records what fails."""

    def __init__(self, check, folder, seconds):
        self._check = check
        self._folder = folder
        self._end = time.process_time() + seconds
        self._executions = 0
        self._shortest = {}  # the length of the saved input, by the name of the finding

    def execute(self, data):
        self._executions += 1
        cpu_before_s = time.process_time()
        memory_before_mib = peak_memory_mib()
        try:
            self._check(data)
        except KeyboardInterrupt:
            self._finish()
        except BaseException as error:  # a panic in a Rust library is not an Exception
            frame = traceback.extract_tb(error.__traceback__)[-1]
            self._record(f"{type(error).__name__}-{Path(frame.filename).stem}-{frame.lineno}", data, error)
        if time.process_time() - cpu_before_s > INPUT_CPU_S_MAX:
            self._record("slow", data)
        if peak_memory_mib() - memory_before_mib > INPUT_MEMORY_MIB_MAX:
            self._record("memory", data)
        if time.process_time() > self._end:
            self._finish()

    def _record(self, name, data, error=None):
        if name in self._shortest and len(data) >= self._shortest[name]:
            return
        self._shortest[name] = len(data)
        (self._folder / "findings" / name).write_bytes(data)
        if error is not None:
            text = "".join(traceback.format_exception(error))
            (self._folder / "findings" / f"{name}.txt").write_text(text, errors="backslashreplace")

    def _finish(self):
        """Print the summary and exit. libFuzzer never returns to its caller."""
        summary = {
            "target": self._folder.name,
            "executions": self._executions,
            "cpu_s": round(time.process_time()),
            "peak_mib": peak_memory_mib(),
            "findings": sorted(self._shortest),
        }
        print(json.dumps(summary), flush=True)
        os._exit(1 if self._shortest else 0)


def write_corpus(target, folder):
    """Write the target's seeds and its dictionary in libFuzzer's formats."""
    for name in ("corpus", "findings"):
        (folder / name).mkdir(parents=True, exist_ok=True)
    for seed in target.seeds():
        (folder / "corpus" / hashlib.sha1(seed).hexdigest()).write_bytes(seed)
    escaped = ("".join(f"\\x{byte:02x}" for byte in word) for word in target.DICTIONARY)
    (folder / "dictionary").write_text("".join(f'"{word}"\n' for word in escaped))


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("target", choices=TARGET_NAMES)
    parser.add_argument("--seconds", type=float, default=600, help="the CPU seconds to spend (default: 600)")
    parser.add_argument("--out", type=Path, default=Path("build/fuzz"), help="the folder for corpus and findings")
    arguments = parser.parse_args()

    import atheris

    with atheris.instrument_imports(include=["tenfold"]):
        target = importlib.import_module(TARGET_MODULES[arguments.target])
    folder = arguments.out / arguments.target
    write_corpus(target, folder)
    for seed in target.seeds()[:1]:
        target.check(seed)  # lazy imports must not count as the cost of an input
    options = [
        f"-dict={folder / 'dictionary'}",
        f"-max_len={target.INPUT_BYTES_MAX}",
        f"-timeout={HANG_S}",
        f"-artifact_prefix={folder / 'findings'}/",
        f"-report_slow_units={HANG_S}",  # by the wall clock, whereas Campaign measures CPU time
        "-verbosity=0",
    ]
    campaign = Campaign(target.check, folder, arguments.seconds)
    atheris.Setup([sys.argv[0], str(folder / "corpus"), *options], campaign.execute)
    atheris.Fuzz()


if __name__ == "__main__":
    main()
