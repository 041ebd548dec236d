"""The databases on which writers race, and the names of their operations in the history.

An operation that begins with `cache` uses the Redis protocol, and one with `native` uses `client.cache`. One with
`store` goes straight to the key-value store.
"""

from types import MappingProxyType
from typing import NamedTuple

from tenfold.client.cache.settings import Write

CACHE_GET = "cache-get"
CACHE_PUT = "cache-put"
CACHE_DELETE = "cache-delete"
NATIVE_GET = "native-get"
NATIVE_PUT = "native-put"
NATIVE_DELETE = "native-delete"
STORE_GET = "store-get"
STORE_PUT = "store-put"
STORE_DELETE = "store-delete"
NATIVE_FORMS = MappingProxyType({CACHE_GET: NATIVE_GET, CACHE_PUT: NATIVE_PUT, CACHE_DELETE: NATIVE_DELETE})
CACHE_READS = (CACHE_GET, NATIVE_GET)
CACHE_PUTS = (CACHE_PUT, NATIVE_PUT)
READS = (*CACHE_READS, STORE_GET)
PUTS = (*CACHE_PUTS, STORE_PUT)
DELETES = (CACHE_DELETE, NATIVE_DELETE, STORE_DELETE)
STORE_WRITES = (STORE_PUT, STORE_DELETE)
IN_TRANSACTION = "transaction"
"""The `argument` of a write to the store that was made in a transaction."""
OPERATIONS = (*READS, *PUTS, *DELETES)

WRITE_BACK_S_MAX = 10.0
"""A healed cluster has this long to write a value back."""
SMALL_MEMORY_BYTES = 2048
"""Too little for the keys of one shard, so that some are evicted."""


class Database(NamedTuple):
    """A Redis database and its settings."""

    number: int
    write: Write
    store: str = ""
    max_memory: int | None = SMALL_MEMORY_BYTES
    label: str = ""
    """Part of its keys' names, by which the history tells two databases of one mode apart."""
    pace: float = 1.0
    """Multiplies the rate of its rounds."""


WRITE_THROUGH = Database(9, "through", "cached/", max_memory=None)
DATABASES = (
    WRITE_THROUGH,
    Database(10, "none"),
    Database(11, "around", "cached-around/"),
    Database(12, "back", "cached-back/"),
    Database(13, "durable"),
)


def mode_of(key: str) -> str:
    """Return the persistence mode of a key's database, with which its name begins."""
    return key.partition("/")[0]
