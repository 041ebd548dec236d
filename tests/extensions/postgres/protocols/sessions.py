"""Sessions that set the mode of their transactions in different ways."""

SERIALIZABLE = "BEGIN ISOLATION LEVEL SERIALIZABLE"
SAFE_BY_DEFAULT = "SET SESSION CHARACTERISTICS AS TRANSACTION READ ONLY, DEFERRABLE; COMMIT"
SESSIONS = [
    (f"{SERIALIZABLE}", True),
    (f"{SERIALIZABLE} READ ONLY", True),
    (f"{SERIALIZABLE} DEFERRABLE", True),
    (f"{SERIALIZABLE}, READ ONLY, NOT DEFERRABLE", True),
    (f"{SERIALIZABLE} /* READ ONLY DEFERRABLE */", True),
    (f"{SERIALIZABLE} READ ONLY DEFERRABLE", False),
    ("start transaction deferrable, read\n only, isolation level serializable", False),
    (f"{SERIALIZABLE}; SET TRANSACTION READ ONLY; SET LOCAL TRANSACTION DEFERRABLE", False),
    (f"{SERIALIZABLE}; SET transaction_read_only = 't'; SET LOCAL \"transaction_deferrable\" TO 1", False),
    (f"{SERIALIZABLE} DEFERRABLE; SELECT pg_catalog.set_config('transaction_read_only', 'yes', true)", False),
    (f"{SERIALIZABLE} READ ONLY DEFERRABLE; COMMIT AND CHAIN", False),
    (f"{SERIALIZABLE} READ ONLY DEFERRABLE; COMMIT; {SERIALIZABLE}", True),
    (f"BEGIN; {SAFE_BY_DEFAULT}; {SERIALIZABLE}", False),
    (f"BEGIN; {SAFE_BY_DEFAULT}; {SERIALIZABLE} READ WRITE", True),
    (f"BEGIN; {SAFE_BY_DEFAULT}; BEGIN; RESET ALL; COMMIT; {SERIALIZABLE}", True),
    (f"BEGIN; {SAFE_BY_DEFAULT}; BEGIN; RESET ALL; ROLLBACK; {SERIALIZABLE}", False),
    (f"BEGIN; {SAFE_BY_DEFAULT}; BEGIN; SET default_transaction_deferrable TO DEFAULT; END; {SERIALIZABLE}", True),
    (f"BEGIN; SET SESSION default_transaction_read_only=on; COMMIT; {SERIALIZABLE} DEFERRABLE", False),
    (f"BEGIN; SET LOCAL default_transaction_read_only=on; COMMIT; {SERIALIZABLE} DEFERRABLE", True),
    ("BEGIN; SET default_transaction_isolation TO 'serializable'; COMMIT; BEGIN", True),
    ("BEGIN; SET application_name = 'isolation level serializable'", False),
]
"""Statements, and whether a SELECT after them may fail."""
