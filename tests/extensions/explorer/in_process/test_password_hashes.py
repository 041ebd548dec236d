"""Reruns get the true password hashes, each computed once."""

import enum
import hashlib
import sys
from types import SimpleNamespace
from unittest import mock

from tenfold.extensions.explorer.in_process.pytest_plugin.password_hashes import PasswordHashes


def test_a_hash_is_computed_once_for_equal_arguments_and_its_cost_is_noticed():
    calls = [("sha1", password, b"salt", 4096) for password in (b"password", b"password", b"other", bytearray(b"x"))]
    expected = [hashlib.pbkdf2_hmac(*call) for call in calls]
    hashes = PasswordHashes()
    with (
        mock.patch("hashlib.pbkdf2_hmac", wraps=hashlib.pbkdf2_hmac) as real,
        mock.patch("time.process_time", lambda: 2 * real.call_count),
        hashes.cached(),
    ):
        assert [hashlib.pbkdf2_hmac(*call) for call in calls] == expected
    assert (real.call_count, hashes.are_costly) == (3, True)


def test_argon2_is_cached_although_its_variant_is_an_enum(monkeypatch):
    real, variant = mock.Mock(return_value=True), enum.Enum("Type", "ID").ID
    library = SimpleNamespace(verify_secret=real)
    monkeypatch.setitem(sys.modules, "argon2._password_hasher", library)
    with PasswordHashes().cached():
        assert all(library.verify_secret(b"hash", b"password", variant) for _ in range(2))
    assert real.call_count == 1


def test_a_suite_without_hashes_gets_no_advice():
    hashes = PasswordHashes()
    with hashes.cached():
        hashlib.sha256(b"no password")
    assert not hashes.are_costly
