"""The report of `chaos test`."""

from tenfold.chaos.nemesis.catalog import explain_fault
from tenfold.cluster.faults.kinds import Kind
from tenfold.extensions.explorer.chaos_test.page_data import TracedRequest
from tenfold.extensions.explorer.runtime.process_run import ProcessRun
from tests.chaos.base.report.reports import HOSTILE, START_S
from tests.extensions.explorer.chaos_test.user_test_report import write_user_test


def test_the_report_explains_a_failure(tmp_path):
    report = write_user_test(tmp_path)
    in_order = [
        "Failed. The check exited with code 1.",
        "order-17 twice",
        "A client that retries applies it twice",
        "dynamodb UpdateItemaccountsorder-17",  # It comes first because the check names it.
        "dynamodb UpdateItemaccountsorder-0",
        "20 of 25 requests are shown",
        "shard 1 answered no read for 1.5 s",
        "The process was killed with SIGKILL",
        "its last output was working",
        "died of SIGSEGV",
        "tenfold chaos test payments.yaml --seed 7",
    ]
    positions = [report.text.index(part) for part in in_order]
    assert positions == sorted(positions)
    assert "<mark>order-17</mark>" in report.source and "<mark>order-1</mark>" not in report.source


def write(start_s, protocol, text, took_s=0.01, fault=""):
    start_s += START_S
    return TracedRequest(start_s, start_s + took_s, protocol, text.split()[0], (), text, "done", fault)


def diagram_of(tmp_path, *traced):
    text = write_user_test(tmp_path, traced=traced).text
    return text.partition("What happened")[2].partition("What each fault did")[0]


def test_an_overtaken_write_is_drawn_with_its_competitor_and_what_led_to_each(tmp_path):
    diagram = diagram_of(
        tmp_path,
        write(0.5, "redis", "DEL earlier order-17"),
        write(1, "redis", "SET order-17 first"),
        write(2, "postgres", f"INSERT order-17 late {HOSTILE}", took_s=4, fault="slow"),
        write(3, "redis", "SET order-17 second"),
        write(3.5, "postgres", "INSERT order-18 unrelated"),
        write(4, "postgres", "INSERT order-17 quick"),
    )
    positions = [diagram.index(part) for part in ("first", f"late {HOSTILE}", "second", "quick", "4.0 s after its")]
    assert positions == sorted(positions) and "unrelated" not in diagram and "earlier" not in diagram


def test_a_lost_reply_is_drawn_with_its_retry_and_its_effects(tmp_path):
    sends = [write(1, "sqs", "Send order-17", fault="lose-reply"), write(2, "sqs", "Send order-17")]
    diagram = diagram_of(tmp_path, *sends, write(3, "dynamodb", "Put order-17"), write(4, "dynamodb", "Put order-17"))
    assert [diagram.count(part) for part in ("reply is lost", "Send order-17", "Put order-17")] == [1, 2, 2]


def test_a_fault_without_a_name_from_the_check_is_not_drawn(tmp_path):
    assert diagram_of(tmp_path, write(1, "sqs", "Send order-3", fault="lose-reply")) == ""


def test_users_text_stays_text(tmp_path):
    report = write_user_test(tmp_path, HOSTILE)
    assert f"order-17 twice {HOSTILE}" in report.text and f"payments{HOSTILE}" in report.text
    assert "img" not in report.tags and report.source.count("</script>") == 2 and "<!--" not in report.source
    lanes = [lane["label"] for chart in report.data["charts"] for lane in chart.get("lanes", ())]
    assert f"worker.1{HOSTILE}" in lanes


def test_long_and_binary_output_is_shortened_and_cleaned(tmp_path):
    output = "first\n" + "noise\n" * 500_000 + "\x1b[31mlast\x1b[0m \x00\udcff\n"
    check = ProcessRun("check", "check", START_S, START_S + 1, "timed out", output=output, log="logs/check.log")
    report = write_user_test(tmp_path, processes=[check])
    assert "first\n" in report.text and "last \ufffd\ufffd\n" in report.text and "logs/check.log" in report.text
    assert len(report.source) < 200_000


def test_a_run_without_faults_processes_or_samples_has_a_report(tmp_path):
    report = write_user_test(tmp_path, verdict="passed", failed_step="", faults=[], processes=[], samples=[])
    assert report.text.strip().startswith("✓Passed.") and "No fault was injected." in report.text


def test_every_kind_of_fault_is_explained():
    assert [kind for kind in (*Kind, "kill", "pause") if not explain_fault(kind)] == []
