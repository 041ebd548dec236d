"""`tenfold chaos replay` takes only a program's finding, and names the command for any other file."""

import pytest

from tenfold import InvalidArgument
from tenfold.extensions.explorer.explore.command.replay import require_finding_file
from tenfold.extensions.explorer.runtime.options import Options


@pytest.mark.parametrize(
    ("name", "text", "advice"),
    [
        ("app.py", "", "must be a finding file"),
        ("app.yaml", "command: python app.py", "run it with `tenfold chaos test "),
        ("finding-1.yaml", "test: test_a.py::test_a\nplan: []", "`tenfold pytest -- --tenfold-replay="),
    ],
)
def test_another_file_is_refused(tmp_path, name, text, advice):
    (tmp_path / name).write_text(text)
    with pytest.raises(InvalidArgument, match=advice):
        require_finding_file(Options([str(tmp_path / name)]))
