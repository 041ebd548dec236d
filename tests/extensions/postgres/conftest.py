"""The fixture that finds Postgres."""

import pytest

from tenfold.extensions.postgres.engine.programs import find


@pytest.fixture(scope="session")
def postgres(tmp_path_factory):
    """The host's Postgres programs. The test is skipped if they are not installed."""
    try:
        return find(tmp_path_factory.mktemp("no-cluster"))
    except LookupError as error:
        pytest.skip(str(error))
