"""Record real runs of the programs of `tenfold bench explore`, and replay them without a process or real time.

`make transcripts` records them again, which is necessary when the scheduler is meant to decide differently.
"""

import asyncio
import base64
import gzip
import json
import sys
import tempfile
import time
from dataclasses import fields, replace
from pathlib import Path
from types import SimpleNamespace

import msgspec
from google.protobuf.message import Message

from tenfold.client.dump import Record
from tenfold.extensions.explorer.bench.explore.command import PROGRAMS
from tenfold.extensions.explorer.explore.command.program_runner import program_runner
from tenfold.extensions.explorer.explore.command.session import ExploreOptions, build_explored_experiment, settings_for
from tenfold.extensions.explorer.explore.runs import Run
from tenfold.extensions.explorer.explore.search import Search
from tenfold.extensions.explorer.gating import events
from tenfold.extensions.explorer.gating.pacing import Pacing
from tenfold.extensions.explorer.gating.plan import Plan, Shape
from tenfold.extensions.explorer.gating.scheduler import Scheduler
from tenfold.extensions.explorer.runtime.options import Options
from tenfold.extensions.explorer.runtime.plan_file import crashable_processes
from tenfold.extensions.explorer.runtime.process_run import Failure
from tenfold.extensions.explorer.runtime.selection import parse_selection
from tenfold.proto.gen.trace_pb2 import TracedReply, TracedRequest
from tests.extensions.explorer.explore.world import failure

FOLDER = Path(__file__).with_name("transcripts")
PLANS_OF_CORRECT_VERSION = 3
DECODERS = {
    "message": lambda text: TracedRequest.FromString(base64.b64decode(text)),
    "reply": lambda text: TracedReply.FromString(base64.b64decode(text)),
    "sender": lambda values: events.Sender(*values),
}


def experiment_of(name, is_naive):
    return build_explored_experiment(ExploreOptions(Options([str(PROGRAMS / f"{name}.yaml"), *["--naive"] * is_naive])))


def settings_of(experiment):
    processes = [*experiment.processes, "command"]
    selection = parse_selection(experiment.explore.faults, processes, crashable_processes(experiment))
    return replace(settings_for(experiment), selection=selection, fail_fast=True)


def encode(item):
    """Return an event or a command as JSON."""

    def plain(value):
        is_message = isinstance(value, Message)
        return base64.b64encode(value.SerializeToString(deterministic=True)).decode() if is_message else value

    return [type(item).__name__, json.loads(json.dumps({f.name: plain(getattr(item, f.name)) for f in fields(item)}))]


def decode(name, values):
    return getattr(events, name)(
        **{key: DECODERS.get(key, lambda value: value)(value) for key, value in values.items()}
    )


class Recorder:
    def __init__(self, runner):
        self.runner = runner
        self.runs = []

    async def run(self, plan, pacing):
        steps = []
        self.runner.observer = lambda now_s, event, commands: steps.append(
            [now_s, encode(event), *map(encode, commands)]
        )
        run = await self.runner.run(plan, pacing)
        # The output of a command is left out, because it has the paths of the machine.
        endings = {name: getattr(run, name).run.name for name in ("violation", "gave_up") if getattr(run, name)}
        conditions = {"generic": [*pacing.generic], "heartbeats": [*pacing.heartbeats], "chain": pacing.chain}
        conditions |= {"pause_s": pacing.pause_s, "quiet_s": pacing.quiet_s}
        self.runs.append({"plan": plan, "pacing": conditions, "steps": steps, "endings": endings, "data": run.data})
        return run


async def record_version(name, is_naive, plan):
    """Return the runs of a search up to its first finding, or else those of a few plans and of `plan`."""
    experiment = experiment_of(name, is_naive)
    with tempfile.TemporaryDirectory() as directory:
        async with program_runner(experiment, Path(directory, "job")) as runner:
            recorder = Recorder(runner)
            search = Search([recorder], settings_of(experiment), lambda _: None)
            if is_naive:
                await search.explore()
                print(name, search.exploration.reason, *(f.headline for f in search.exploration.findings), flush=True)
                return recorder.runs, search.exploration.findings[0].plan
            assert await search.start(), search.exploration.reason
            labels = [fault.label for fault in plan]
            ranked = sorted(search.candidates(), key=lambda other: [fault.label for fault in other.plan] != labels)
            for candidate in ranked[:PLANS_OF_CORRECT_VERSION]:
                if candidate in search.candidates():
                    await search.step(candidate)
            return recorder.runs, plan


async def record(name):
    naive, plan = await record_version(name, True, ())
    correct, _ = await record_version(name, False, plan)
    document = msgspec.json.encode({"now_s": time.time(), "naive": naive, "correct": correct})
    FOLDER.mkdir(exist_ok=True)
    (FOLDER / f"{name}.json.gz").write_bytes(gzip.compress(document, mtime=0))


def read(name):
    return json.loads(gzip.decompress((FOLDER / f"{name}.json.gz").read_bytes()))


def replay(recorded):
    """Return a recorded run, after asserting that today's scheduler makes the recorded decisions."""
    plan = msgspec.convert(recorded["plan"], Plan)
    conditions = recorded["pacing"]
    pacing = Pacing(
        generic=set(map(tuple, conditions["generic"])),
        heartbeats={Shape(*shape) for shape in conditions["heartbeats"]},
        chain=msgspec.convert(conditions["chain"], Plan),
        pause_s=conditions["pause_s"],
        quiet_s=conditions["quiet_s"],
    )
    clock = SimpleNamespace(monotonic=lambda: 0.0)
    scheduler = Scheduler(plan, pacing, clock)
    for now_s, event, *commands in recorded["steps"]:
        clock.monotonic = lambda now_s=now_s: now_s
        assert [encode(command) for command in scheduler.step(decode(*event))] == commands, (now_s, event)
    endings = {field: failure(name) for field, name in recorded["endings"].items()}
    if recorded["endings"].get("violation") == "command":  # Its exit with an error would be `gave_up`.
        endings["violation"] = Failure(replace(endings["violation"].run, ending="timed out"), "it did not finish")
    data = msgspec.convert(recorded["data"], list[Record] | None)
    return Run(plan, scheduler.trace, data=data, **endings)


if __name__ == "__main__":
    for name in sys.argv[1:] or [path.name.removesuffix(".json.gz") for path in sorted(FOLDER.iterdir())]:
        asyncio.run(record(name))
