"""Where `logs -f` and `kv watch` continue."""

from types import SimpleNamespace
from unittest.mock import MagicMock

from tenfold.client.cli.commands import kv
from tenfold.cluster.errors import Code, TenfoldError
from tenfold.cluster.local.node_log import follow_lines
from tests.refused import refused


def test_following_a_log_starts_after_the_last_complete_line_of_its_tail(tmp_path):
    log = tmp_path / "log"
    assert next(follow_lines(log, 2)) == []
    log.write_bytes(b"one\ntwo\nthree\nfou")
    with_tail, without_tail = follow_lines(log, 2), follow_lines(log, 0)
    assert (next(with_tail), next(without_tail)) == (["two", "three"], [])
    with log.open("ab") as file:
        file.write(b"r\n")
    assert next(with_tail) == next(without_tail) == ["four"]


async def test_a_watch_that_fails_prints_its_resume_token(capsys):
    watch = MagicMock(token="resume-here")
    watch.__aenter__.return_value = watch
    watch.__anext__.side_effect = TenfoldError(Code.UNAUTHENTICATED)
    client = SimpleNamespace(kv=SimpleNamespace(watch=lambda *args, **kwargs: watch))
    with refused(Code.UNAUTHENTICATED):
        await kv.watch(client, b"key")
    assert capsys.readouterr().err.splitlines() == ["watching", "token: resume-here"]
