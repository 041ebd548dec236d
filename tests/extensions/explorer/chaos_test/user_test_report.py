"""A sample report of `chaos test`."""

from dataclasses import replace

from tenfold.extensions.explorer.chaos_test.cluster_outage import Silence
from tenfold.extensions.explorer.chaos_test.page import write_user_test_report
from tenfold.extensions.explorer.chaos_test.page_data import InjectedFault, RequestHit, UserTest
from tenfold.extensions.explorer.runtime.process_run import ProcessRun
from tests.chaos.base.report.reports import SAMPLES, START_S, ReportReader


def write_user_test(directory, text="", **changes):
    """Write the report of a test in which a lost reply doubled a charge. `text` goes wherever users' text can."""
    hits = [
        RequestHit(START_S + n / 10, "dynamodb", "UpdateItem", f"accounts{text}", "n1", f"order-{n} {text}")
        for n in range(20)
    ]
    test = UserTest(
        name=f"payments{text}",
        verdict="failed",
        reason=f"The check exited with code 1.{text}",
        seed=7,
        started_s=START_S,
        ended_s=START_S + 10,
        repeat_command=f"tenfold chaos test payments.yaml --seed 7 {text}",
        failed_step="check",
        silences=[Silence(1, START_S + 2, START_S + 3.5)],
        faults=[
            InjectedFault("kill", "n1", START_S + 1.9, START_S + 4, on_nodes=True),
            InjectedFault("kill", f"worker.1{text}", START_S + 5, START_S + 5, on_process=True),
            InjectedFault("lose-reply", "dynamodb", START_S, START_S + 6, f"first 25{text}", hit_count=25, hits=hits),
        ],
        processes=[
            ProcessRun(f"worker.1{text}", f"python work.py {text}", START_S, START_S + 5, "killed", output="working\n"),
            ProcessRun(f"worker.1{text}", "python work.py", START_S + 5, START_S + 6, "exited", -11),
            ProcessRun("check", "python check.py", START_S + 8, START_S + 9, "exited", 1, f"order-17 twice {text}\n"),
        ],
        samples=SAMPLES,
        notes=[text] if text else [],
        settings=[("env", text)],
        experiment=text,
    )
    path = directory / "report.html"
    write_user_test_report(path, replace(test, **changes))
    return ReportReader(path)
