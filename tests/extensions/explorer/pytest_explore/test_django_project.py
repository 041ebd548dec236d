"""What pytest needs for each kind of Django project."""

import pytest

from tenfold.extensions.explorer.pytest_explore.django_project import find_django_needs

MANAGE = "from django.core.management import execute_from_command_line"
SCRIPT, PATTERN = "--tenfold-manage-py=manage.py", "--override-ini=python_files=test*.py *_test.py"


@pytest.mark.parametrize(
    ("files", "arguments", "needs_plugin", "added"),
    [
        ({}, [], True, [SCRIPT, PATTERN]),
        (
            {"web/manage.py": MANAGE, "web/a/tests.py": ""},
            ["web/a"],
            True,
            ["--tenfold-manage-py=web/manage.py", PATTERN],
        ),
        ({"tox.ini": "[testenv]\nsetenv = DJANGO_SETTINGS_MODULE=x"}, [], True, [SCRIPT, PATTERN]),
        ({"setup.cfg": "[tool:pytest]\npython_files = check_*.py"}, [], True, [SCRIPT]),
        ({"pytest.ini": "\ufeff[pytest]\r\nDJANGO_SETTINGS_MODULE = x\r\n"}, [], True, []),
        ({"pyproject.toml": "[tool.pytest.ini_options]\naddopts = '--ds=x'"}, [], True, []),
        ({"tests/conftest.py": "django.setup()"}, [], False, []),
        ({"manage.py": "from flask.cli import FlaskGroup"}, [], False, []),
        ({"manage.py": ""}, ["--tenfold-manage-py=runtests.py"], True, [PATTERN]),
        ({}, ["-p", "no:django"], False, []),
    ],
)
def test_manage_py_counts_only_if_nothing_else_sets_django_up(
    tmp_path, monkeypatch, files, arguments, needs_plugin, added
):
    monkeypatch.chdir(tmp_path)
    for name, text in {"manage.py": MANAGE, **files}.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)
    needs = find_django_needs(arguments)
    assert (needs.needs_plugin, list(needs.arguments)) == (needs_plugin, added)
