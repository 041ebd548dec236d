"""Which Postgres settings users may change."""

import pytest

from tenfold.extensions.postgres.engine.config_file import decode_settings, problem_with_setting


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("fsync", "off"),
        ("synchronous_standby_names", ""),
        ("archive_command", "true"),
        ("enable_x = 1\nfsync", "off"),
        ("work_mem", "1MB'\nfsync = 'off"),
        ("search_path", "a\\"),
    ],
)
def test_a_setting_that_could_reach_beyond_the_list_is_refused_by_name(name, value):
    assert name.split()[0] in problem_with_setting(name, value)


def test_a_node_applies_only_the_acceptable_part_of_what_is_stored():
    assert decode_settings(b'{"fsync": "off", "enable_seqscan": "off"}') == {"enable_seqscan": "off"}
    assert decode_settings(b"[") == {}
