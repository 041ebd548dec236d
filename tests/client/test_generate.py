"""The command line of the generator of `client/facades.py`."""

from tenfold.client import generate


def test_an_unknown_argument_is_refused_and_writes_nothing(tmp_path, monkeypatch, capsys):
    monkeypatch.setattr(generate, "OUTPUT_PATH", tmp_path / "facades.py")
    assert generate.main(["--chek"]) == generate.USAGE_ERROR
    assert "usage:" in capsys.readouterr().err
    assert not generate.OUTPUT_PATH.exists()
