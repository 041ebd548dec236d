"""Spare reruns the password hashes that were computed before, and say so if the others use up the budget.

A password hash is slow on purpose, and every rerun creates its users and logs them in again. The hash is a pure
function of its arguments, so that of a login repeats that of the user's creation. The latter has a new salt each time.
"""

from __future__ import annotations

import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from enum import Enum
from functools import lru_cache, wraps
from typing import Any

import pytest

FUNCTIONS = (
    ("hashlib", "pbkdf2_hmac"),
    ("hashlib", "scrypt"),
    ("bcrypt", "hashpw"),
    ("bcrypt", "checkpw"),
    ("argon2.low_level", "hash_secret"),
    ("argon2._password_hasher", "hash_secret"),  # PasswordHasher has imported these two by name.
    ("argon2._password_hasher", "verify_secret"),
)
CACHED_HASHES_MAX = 256
NOTABLE_SHARE = 0.2
ADVICE = (
    "hashing passwords took over a fifth of the CPU time of pytest's process during the plans; more plans fit with a "
    "quick hasher for tests, such as Django's MD5PasswordHasher in PASSWORD_HASHERS, or with fewer rounds"
)


class PasswordHashes:
    def __init__(self) -> None:
        self.are_costly = False
        self._hashing_s = 0.0

    @contextmanager
    def cached(self) -> Iterator[None]:
        """Cache and measure the hashes of the libraries that the suite has imported."""
        start_s = time.process_time()
        with pytest.MonkeyPatch.context() as patch:
            for module, name in FUNCTIONS:
                if function := getattr(sys.modules.get(module), name, None):
                    patch.setattr(sys.modules[module], name, self._wrap(function))
            yield
        self.are_costly = self._hashing_s > NOTABLE_SHARE * (time.process_time() - start_s)

    def _wrap(self, function: Callable[..., Any]) -> Callable[..., Any]:
        cached = lru_cache(CACHED_HASHES_MAX, typed=True)(function)

        @wraps(function)
        def compute(*arguments: Any, **keywords: Any) -> Any:
            values = (*arguments, *keywords.values())
            are_immutable = all(value is None or isinstance(value, (bytes, str, int, Enum)) for value in values)
            start_s = time.process_time()  # Argon2 computes in threads of its own.
            result = (cached if are_immutable else function)(*arguments, **keywords)
            self._hashing_s += time.process_time() - start_s
            return result

        return compute
