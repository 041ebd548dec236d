"""Who may decide a transaction across shards: its coordinator, and anyone whom it has blocked for too long.

Every client that meets an intent learns the transaction's ID. The ID is therefore a hash of a secret, which only the
coordinator knows. node/access/transaction_proofs.py enforces both rules.
"""

from hashlib import blake2b

ABORT_AFTER_S = 1.0
"""How long a client waits for an undecided transaction that blocks it."""
ID_TIME_BYTES = 4
ID_HASH_BYTES = 12
ID_BYTES = ID_TIME_BYTES + ID_HASH_BYTES


def id_of(secret: bytes) -> bytes:
    """Return the ID of the transaction with this secret. Both start with the same 4 bytes, which hold a time."""
    return secret[:ID_TIME_BYTES] + blake2b(secret, digest_size=ID_HASH_BYTES).digest()
