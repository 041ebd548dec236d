"""A node opens its search indexes on several threads at once, so they verify their first index at the same time."""

import json
import subprocess
import sys

import pytest
import tantivy

pytestmark = pytest.mark.long

# msgspec describes a type when it first decodes it, and a reload makes the types new again. Each round interrupts the
# first thread at a later call of a Python function, where the interpreter may switch threads, and runs a second one.
INTERLEAVE = """
import importlib, itertools, json, pathlib, sys, threading
from tenfold.extensions.search.engine import checksums

directory, results = pathlib.Path(sys.argv[1]), []

def verify():
    results.append(checksums.is_intact(directory))

def interrupt(frame, event, argument):
    if event == "call" and next(calls) == chosen_call:
        other = threading.Thread(target=verify)
        other.start()
        other.join()

for chosen_call in itertools.count():
    importlib.reload(checksums)
    calls = itertools.count()
    sys.setprofile(interrupt)
    verify()
    sys.setprofile(None)
    if next(calls) <= chosen_call:
        break
print(json.dumps(results))
"""


def test_two_threads_can_verify_their_first_index_at_once(tmp_path):
    """This runs in a process of its own, because the failure is a segmentation fault."""
    index = tantivy.Index(tantivy.SchemaBuilder().add_text_field("text").build(), str(tmp_path))
    writer = index.writer(num_threads=1)
    writer.add_document(tantivy.Document(text="word"))
    writer.commit()
    writer.wait_merging_threads()
    done = subprocess.run([sys.executable, "-c", INTERLEAVE, tmp_path], capture_output=True, text=True, timeout=120)
    assert done.returncode == 0, done.stderr
    results = json.loads(done.stdout)
    assert len(results) > 2 and all(results)
