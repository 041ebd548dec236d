"""What the fuzz targets share. A target is a module in `targets/` or `tests/extensions/NAME/fuzz/` with these members:

- `check(data)` raises if a property of the parser does not hold for these bytes.
- `seeds()` returns valid inputs, and `DICTIONARY` lists tokens of the format.
- `INPUT_BYTES_MAX` limits the inputs that the fuzzer makes.
- `FINDINGS`, if there are any, has the inputs that once broke a property, by their descriptions.
"""

import random
import zlib
from pathlib import Path

ROOT = Path(__file__).parents[2]
TARGET_MODULES = {
    path.stem: ".".join(path.relative_to(ROOT).with_suffix("").parts)
    for pattern in ("tests/fuzz/targets/*.py", "tests/extensions/*/fuzz/*.py")
    for path in ROOT.glob(pattern)
}
TARGET_NAMES = sorted(TARGET_MODULES)


def cut_into_pieces(data):
    """Return `data` in non-empty pieces, as a network might deliver it. The same data is always cut the same way."""
    draw = random.Random(zlib.crc32(data))
    pieces = []
    position = 0
    while position < len(data):
        size = draw.choice((1, 1, 2, 3, 5, 17, 200))
        pieces.append(data[position : position + size])
        position += size
    return pieces


def mutate(draw, seeds, dictionary):
    """Return a seed with a few random edits. This stands in for atheris in the quick tests."""
    data = bytearray(draw.choice(seeds))
    for _ in range(draw.choice((1, 1, 2, 4))):
        start = draw.randint(0, len(data))
        end = min(len(data), start + draw.choice((0, 0, 1, 1, 2, 8)))
        other = draw.choice(seeds)
        replacements = (
            b"",
            draw.randbytes(end - start or 1),
            draw.choice(dictionary),
            draw.choice(dictionary) * draw.choice((2, 40)),
            other[draw.randint(0, len(other)) :][:30],
        )
        data[start:end] = draw.choice(replacements)
    return bytes(data)
