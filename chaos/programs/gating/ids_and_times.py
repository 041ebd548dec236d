"""Recognise the parts of a request's text that change from run to run: ids, numbers and times.

Two runs of a program seldom send the same bytes, because they generate other ids and read another time. Code that
compares requests or records across runs first replaces such parts with `*`.
"""

from __future__ import annotations

import re

UUID = r"[0-9a-fA-F]{8}(?:-[0-9a-fA-F]{4}){3}-[0-9a-fA-F]{12}"
LONG_ID = re.compile(rf"{UUID}|(?<![A-Za-z0-9])[0-9a-f]{{8,32}}(?![A-Za-z0-9])")
"""A UUID, or 8 to 32 hexadecimal digits. Longer ones are digests, such as a script's, and are equal in every run."""
WORD_WITH_DIGIT = re.compile(r"(?<![A-Za-z0-9])[A-Za-z]*[0-9][A-Za-z0-9]*")
"""Such as `17` or `user42`."""
DATE_AND_TIME = re.compile(r"(\d{4}-\d\d-\d\d)[T ]\d\d:\d\d(?::\d\d(?:[.,]\d+)?)?")
"""In the format of ISO 8601. The group is the date."""
EPOCH_NUMBER = re.compile(r"(?<![\d.])(\d{10})(?:\d{3}){0,3}(?:\.\d+)?(?!\d)")
"""Seconds, milliseconds, microseconds or nanoseconds since 1970. The group is the whole seconds."""


def mask_ids(text: str) -> str:
    """Replace numbers and ids with `*`, so that `order:17` becomes `order:*`."""
    return WORD_WITH_DIGIT.sub("*", LONG_ID.sub("*", text))


def mask_times(text: str) -> str:
    """Replace timestamps with `*`, and leave other numbers as they are."""
    return EPOCH_NUMBER.sub("*", DATE_AND_TIME.sub("*", text))
