"""`tenfold bench explore` reports the Java and Go programs that it cannot build."""

from tenfold.bench.explore.command import Program, build_programs


async def test_programs_without_their_toolchain_are_left_out_with_the_reason(monkeypatch, tmp_path):
    monkeypatch.setenv("PATH", str(tmp_path))
    programs, left_out = await build_programs(["crash_gap", "early_marker", "resent_push"], tmp_path)
    assert programs == [Program("crash_gap", {})]
    assert left_out == {
        "early_marker": "it needs java, javac, mvn on the PATH",
        "resent_push": "it needs go on the PATH",
    }


async def test_a_failed_build_is_quoted(monkeypatch, tmp_path):
    (tmp_path / "go").write_text("#!/bin/sh\necho no network >&2\nexit 1\n")
    (tmp_path / "go").chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path))
    reasons = {"resent_push": "go has failed: no network"}
    assert await build_programs(["resent_push"], tmp_path) == ([], reasons)
