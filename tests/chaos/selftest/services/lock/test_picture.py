"""The page's picture of a lease."""

from tenfold.chaos.base.report.page import Page, render
from tenfold.chaos.selftest.history import parse_history
from tenfold.chaos.selftest.services.lock.pictures.page import draw_locks
from tests.chaos.selftest.services.lock.script import Script


def test_the_picture_shows_the_kill_the_end_of_the_ttl_and_the_next_holder():
    script = Script().play(
        "holder 7; 100 take A 5; 400 renew A; 500 injected kill-holder holder-7;"
        "holder 8; 600 b:ask B; 1440 held B 9; granted b 9; 1500 write 5 0 holder; 1600 release B 11"
    )
    page = Page(2.0, [])
    text = render(draw_locks(script.check(), parse_history(script.to_bytes().split(b"\n")), page))
    assert "killed at 0.50 s" in text and "ended at 1.40 s. The lock was free 40 ms later" in text
    assert [[(span.start, span.label) for span in lane.spans] for lane in page._charts[0].lanes] == [
        [(0.1, "token 5"), (0.5, "token 5: killed"), (1.4, "+40 ms")],
        [(1.5, "refused")],
        [(0.6, "waits"), (1.44, "token 9")],
    ]
