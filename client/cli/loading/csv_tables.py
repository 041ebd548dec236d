"""Reads CSV tables as spreadsheets and people write them.

The syntax is RFC 4180, with these additions. The delimiter is a comma, semicolon, tab or `|`; it is detected, or named
by Excel's `sep=` line. Whitespace around a field is dropped unless it is inside quotes. Title rows, empty rows and
repeated headers are skipped.

A title row is a row above the header, such as a caption or a comment that starts with `# `. The width of a row is its
number of fields, not counting empty ones at its end.
"""

import csv
import re
import sys
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from io import BufferedReader
from itertools import chain, islice, takewhile
from typing import NamedTuple

from tenfold.client.cli.loading.errors import BadLine
from tenfold.client.cli.loading.text_files import LINE_LENGTH_MAX, read_text_lines
from tenfold.client.cli.output import note

DELIMITERS = ",;\t|"
SAMPLE_LINES = 100  # The delimiter and the header are detected from this many lines.
SAMPLE_CHARACTERS = 1 << 20  # The sample ends earlier if it reaches this size.
TITLE_ROWS_MAX = 10  # At most this many rows above the header are skipped.
SHOWN_TITLE_CHARS_MAX = 60  # How much of a skipped title a message quotes.
# Excel's declaration of the delimiter, such as `sep=;`.
match_sep_line = re.compile(r'"?sep=([^"\r\n])"?[,;\t]*\s*', re.I).fullmatch
match_number = re.compile(r"[-+]?[\d.,]+").fullmatch
Lines = Iterable[tuple[int, str]]
"""Lines of text, each with its number."""


class Row(NamedTuple):
    """A row's fields and the lines on which it starts and ends."""

    first_line: int
    last_line: int
    fields: list[str]

    @property
    def width(self) -> int:
        """The number of fields up to the last one that has a value."""
        return next((width for width in range(len(self.fields), 0, -1) if self.fields[width - 1]), 0)

    @property
    def value_count(self) -> int:
        """The number of fields that are not empty."""
        return len(self.fields) - self.fields.count("")

    @property
    def is_comment(self) -> bool:
        return self.fields[0].startswith("# ")


class _Layout(NamedTuple):
    """The result of parsing a sample of the file with one candidate delimiter."""

    delimiter: str
    title_rows: int = 0  # How many rows that are not empty precede the header.
    has_key: bool = False  # Whether the header has the key column.
    fitting_rows: int = 0  # How many consecutive rows, starting at the header, have the header's width.
    header_width: int = 0

    def score(self) -> tuple[bool, int, int]:
        """Return a sort key that is highest for the most plausible delimiter."""
        return self.has_key, self.fitting_rows, self.header_width


class Table:
    """A CSV table with a header. Both the constructor and `rows` raise BadLine.

    `key` is a column that the table must have, or "" if none is required. `length_max` limits the length of a line and
    of a row. `notify` is called with a message for each title row or repeated header that is skipped, and when
    an unnamed column is given a name. With `ignores_key_case`, the attribute `key` is the file's own spelling of that
    column.
    """

    def __init__(
        self,
        file: BufferedReader,
        key: str = "",
        length_max: int = LINE_LENGTH_MAX,
        notify: Callable[[str], None] = note,
        *,
        ignores_key_case: bool = False,
    ) -> None:
        """Detect the delimiter and the header from a sample of the file, and skip any title rows."""
        self._notify = notify
        sample, rest = _take_sample(read_text_lines(file, length_max))
        delimiters, sample = _candidate_delimiters(sample)
        layout = max((_try_delimiter(sample, delimiter, key) for delimiter in delimiters), key=_Layout.score)
        if ignores_key_case and not layout.has_key:
            for delimiter in delimiters:
                spelling = _find_spelling(sample, delimiter, key)
                candidate = _try_delimiter(sample, delimiter, spelling)
                if candidate.score() > layout.score():
                    layout, key = candidate, spelling
        self.key = key
        self.delimiter = layout.delimiter
        self._rows = (row for row in _parse_rows(chain(sample, rest), self.delimiter, length_max) if any(row.fields))
        skipped = [next(self._rows) for _ in range(layout.title_rows)]
        header = next(self._rows, None)
        if header is None:
            raise BadLine(1, "the header is missing")
        first_row = skipped[0] if skipped else header
        if first_row.fields[0].startswith("```"):
            raise BadLine(first_row.first_line, "remove the code fence around the table")
        self._names = header.fields[: header.width]
        self._header_field_count = len(header.fields)
        self._check_names(header.first_line, key)
        for row in skipped:
            title = self.delimiter.join(filter(None, row.fields))[:SHOWN_TITLE_CHARS_MAX]
            notify(f"line {header.first_line} is the header; skipped the title in line {row.first_line}: {title!r}")

    def _check_names(self, line: int, key: str) -> None:
        """Raise BadLine if the header lacks the key column or has a name twice."""
        names = [name for name in self._names if name]
        if key and key not in names:
            raise BadLine(line, f"no column {key!r}; the columns are {', '.join(names)}")
        if len(set(names)) < len(names):
            repeated = next(name for name in names if names.count(name) > 1)
            raise BadLine(line, f"the header has the column {repeated!r} twice; rename one")

    def rows(self) -> Iterator[tuple[int, dict[str, str]]]:
        """Yield the number of each row's last line, and the row's values by column name.

        A column without a name is called `column_N`, counting from 1, and appears only in rows that have a value in
        it. Raises BadLine if a row has too few fields, or a value beyond the header's last field.
        """
        names = self._names
        reported_names: set[str] = set()
        all_named = all(names)
        for row in self._rows:
            fields = row.fields
            if len(fields) < len(names) or any(fields[self._header_field_count :]):
                raise BadLine(row.last_line, f"{len(fields)} fields, but the header has {self._header_field_count}")
            # Concatenated files repeat the header, possibly with a byte order mark before its first name. In a table
            # of one column, a value may well equal the name, so such a row is kept.
            if len(names) > 1 and fields[1 : len(names)] == names[1:] and fields[0].lstrip("\ufeff") == names[0]:
                self._notify(f"line {row.first_line} repeats the header; skipped it")
                continue
            values = dict(zip(names, fields, strict=False))
            if not all_named or len(fields) > len(names):  # Some fields are in columns without a name.
                values.pop("", None)
                for name, value in self._unnamed_values(row):
                    values[name] = value
                    if name not in reported_names:
                        reported_names.add(name)
                        self._notify(f"line {row.first_line} has a value in a column without a name; called it {name}")
            yield row.last_line, values

    def _unnamed_values(self, row: Row) -> Iterator[tuple[str, str]]:
        """Yield the row's values that are in columns without a name, each with a generated name."""
        for index, value in enumerate(row.fields):
            if value and (index >= len(self._names) or not self._names[index]):
                name = f"column_{index + 1}"
                if name in self._names:
                    raise BadLine(row.last_line, f"column {index + 1} has a value but no name; name it in the header")
                yield name, value


def _take_sample(lines: Iterator[tuple[int, str]]) -> tuple[list[tuple[int, str]], Lines]:
    """Split the lines into a sample from the start of the file and the remaining lines.

    Empty rows at the start are dropped. If reading the sample raises BadLine, the error is raised only when the
    remaining lines are read, so that the rows before it are still loaded.
    """
    sample: list[tuple[int, str]] = []
    size = 0
    try:
        for number, line in lines:
            if sample or line.strip(f" {DELIMITERS}\r\n"):  # Skip the empty rows at the start.
                sample.append((number, line))
                size += len(line)
            if len(sample) >= SAMPLE_LINES or size >= SAMPLE_CHARACTERS:
                break
    except BadLine as error:
        return sample, _raise_when_read(error)
    return sample, lines


def _candidate_delimiters(sample: list[tuple[int, str]]) -> tuple[str, list[tuple[int, str]]]:
    """Return the delimiters to try, and the sample without its `sep=` line. Such a line names the only candidate."""
    if sample:
        _, first_text = sample[0]
        if declaration := match_sep_line(first_text):
            return declaration.group(1), sample[1:]
    return DELIMITERS, sample


def _raise_when_read(error: BadLine) -> Lines:
    """Return an iterator that raises `error` when it is read."""
    yield from ()  # This makes the function a generator.
    raise error


def _try_delimiter(sample: Lines, delimiter: str, key: str) -> _Layout:
    """Parse the sample with this delimiter, as far as it is valid, and measure how much it looks like a table.

    `key` is a column that the header should have, or "" if there is none.
    """
    rows = []
    with suppress(BadLine):
        for row in _parse_rows(sample, delimiter, LINE_LENGTH_MAX):
            if any(row.fields):
                rows.append(row)
    if not rows:
        return _Layout(delimiter)
    title_rows = _count_title_rows(rows, key)
    header = rows[title_rows]
    fitting_rows = 0
    if header.width > 1:  # With a single column, every row would fit any delimiter.
        fitting_rows = len(list(takewhile(lambda row: _fits_header(row, header), rows[title_rows:])))
    has_key = bool(key) and key in header.fields
    return _Layout(delimiter, title_rows, has_key, fitting_rows, header.width)


def _find_spelling(sample: Lines, delimiter: str, key: str) -> str:
    """Return how the header spells `key` in another letter case, or `key` unless exactly one column does."""
    with suppress(BadLine):
        for row in _parse_rows(sample, delimiter, LINE_LENGTH_MAX):
            if spellings := [name for name in row.fields if name.casefold() == key.casefold()]:
                return spellings[0] if len(spellings) == 1 else key
    return key


def _fits_header(row: Row, header: Row) -> bool:
    """Return whether the row has as many fields as the header, apart from empty ones at the end of either."""
    return row.width <= len(header.fields) and len(row.fields) >= header.width


def _count_title_rows(rows: list[Row], key: str) -> int:
    """Return how many of `rows` precede the header, or 0 if no later row qualifies as the header.

    `rows` contains no empty rows. Every title row must be a comment or be narrower than the header. If `key` is given,
    the header is the first such candidate that has this column.

    Without a `key`, a narrow first row could also be the header of a malformed table, so more evidence is needed. The
    titles must be single cells or be followed by an empty row, the row after the header must match the header's width,
    and the header's first field must not be a number.
    """
    if key and key in rows[0].fields:
        return 0
    for count, header in enumerate(rows[1 : TITLE_ROWS_MAX + 1], 1):
        titles = [row for row in rows[:count] if not row.is_comment]
        if header.is_comment or any(row.width >= header.width for row in titles):
            continue
        if key:
            if key in header.fields:
                return count
            continue
        titles_are_single_cells = all(row.value_count == 1 for row in titles)
        follows_empty_row = header.first_line > rows[count - 1].last_line + 1
        next_row_fits = count + 1 < len(rows) and _fits_header(rows[count + 1], header)
        starts_with_number = match_number(header.fields[0]) is not None
        if (titles_are_single_cells or follows_empty_row) and next_row_fits and not starts_with_number:
            return count
    return 0


def _parse_rows(numbered_lines: Lines, delimiter: str, length_max: int) -> Iterator[Row]:
    """Split lines into rows of fields. A quoted field may span several lines.

    `csv` does not say which fields were quoted, so it gets lines without the whitespace around their delimiters.
    Raises BadLine if the quotes are malformed, or if a quote is still open after a row's first `length_max` characters.
    """
    row_lines: list[str] = []
    first_line = last_line = 0

    def trim_lines() -> Iterator[str]:
        nonlocal first_line, last_line
        size = 0
        for last_line, line in numbered_lines:
            if not row_lines:
                first_line, size = last_line, 0
            elif size > length_max:
                problem = f"a row is longer than {length_max} characters; is a closing quote missing?"
                raise BadLine(first_line, problem)
            row_lines.append(line)
            size += len(line)
            yield delimiter.join(map(str.strip, line.split(delimiter))) + "\n"

    csv.field_size_limit(sys.maxsize)  # `length_max` is the limit.
    try:
        for fields in csv.reader(trim_lines(), delimiter=delimiter, strict=True):
            if len(row_lines) > 1 or row_lines[0].count(delimiter) >= len(fields):
                fields = list(_restore_quoted_whitespace(fields, "".join(row_lines), delimiter))
            yield Row(first_line, last_line, fields)
            row_lines.clear()
    except csv.Error as error:
        if "end of data" in str(error):
            raise BadLine(first_line, "unexpected end of the file: a quote in this row is never closed") from None
        raise BadLine(last_line, 'text follows a closing quote; write a quote inside quotes as ""') from None


def _restore_quoted_whitespace(fields: list[str], text: str, delimiter: str) -> Iterator[str]:
    """Yield a row's fields. Those with a delimiter or a line break are parsed again from the untrimmed `text`."""
    parts = iter(text.split(delimiter))
    for field in fields:
        written = delimiter.join(islice(parts, field.count(delimiter) + 1))
        yield next(csv.reader([written.strip()]))[0] if delimiter in field or "\n" in field else field
