"""Every kind of file in a used directory, and the rows of the sweep. Only n2 and the launcher's files are damaged.

A row damages one file of each of its kinds. Kinds share a row only if they have no bearing on each other, so that the
repair of one cannot hide the damage of another. Each kind of search file is damaged in an index of its own.
"""

SEGMENT_PARTS = ("fast", "fieldnorm", "idx", "pos", "store", "term", "del")
INDEX = r"n\d/search/[\d.]+/\d+/"

ROWS = {
    "log": {"segment": r"n\d/log/\d+\.log"},
    "log-mark": {"sync mark": r"n\d/log-synced"},
    "table": {"table": r"n\d/state/\d+\.sst"},
    "manifest": {"manifest": r"n\d/state/MANIFEST-\d+"},
    "current": {"name of the manifest": r"n\d/state/CURRENT"},
    "engine": {
        "engine identity": r"n\d/state/IDENTITY",
        "engine options": r"n\d/state/OPTIONS-\d+",
        "binding's options": r"n\d/state/rocksdict-config\.json",
        "engine's unused WAL": r"n\d/state/\d+\.log",
        "engine messages": r"n\d/state/LOG(\.old\.\d+)?",
        "engine lock": r"n\d/state/LOCK",
    },
    "records": {name: rf"n\d/{name}" for name in ("incarnation", "map", "lost", "founded")},
    "twins": {f"twin of {name}": rf"n\d/{name}\.twin" for name in ("incarnation", "map", "lost")},
    "runtime": {
        "configuration": r"n\d/node\.json",
        "run file": r"n\d/run\.json",
        "ports": r"n\d/doors\.json",
        "messages": r"n\d/node\.log",
        "access log": r"n\d/access\.log",
        "used protocol": r"n\d/opened/\w+",
        "node lock": r"n\d/(LOCK|lock)",
        "launcher lock": r"lock",
        "rolling lock": r"rolling",
        "kept damaged state": r"n\d/state\.damaged/.+",
    },
    "objects": {"chunk": r"n\d/chunks/[\w-]+\.\d+", "fragment": r"n\d/chunks/[\w-]+\.\d+\.\d+\.\d\+\d"},
    "search": {
        **{f"index {part}": INDEX + rf"[\w.]+\.{part}" for part in SEGMENT_PARTS},
        "index metadata": INDEX + r"meta\.json",
        "index position": INDEX + "at",
        "index file list": INDEX + r"\.managed\.json",
        "index lock": INDEX + r"\.tantivy-\w+\.lock",
    },
    "cluster.json": {"settings": r"cluster\.json"},
    "master-keys": {"master keys": "master-keys"},
    "master-keys.twin": {"twin of the master keys": r"master-keys\.twin"},
    "ca.pem": {"certificate": r"tls/ca\.pem"},
    "ca.key": {"certificate's key": r"tls/ca\.key"},
}

SPECIAL_ROWS = {
    "oldest-log": ("flip", "cut", "zero", "delete"),  # "log" damages the newest segment.
    "both-twins": ("flip", "delete", "older"),
    "folder": ("delete", "older"),
    "folder-of-earlier-run": ("older",),
}
"""The rows that add no kind of file, with their damages."""

NEVER_REWRITTEN = ("ca.pem", "ca.key", "objects", "cluster.json")
"""The rows that have no older version here. test_founding_record.py has an older cluster.json."""

SINGLE_COPIES = ("cluster.json", "ca.pem", "ca.key")
"""The rows of files that no peer can replace. Until one is restored, errors that name it are allowed."""

NOT_SWEPT = {
    "Postgres": r"n\d/postgres.+",  # See test_postgres_files.py.
    "kept damaged log": r"n\d/damaged/.+",  # A copy for people, which the first start after the repair deletes.
    "interrupted write": r".+(\.tmp\w*|\.new|\.dbtmp)",  # It is never read.
}

KINDS = {kind: pattern for row in (*ROWS.values(), NOT_SWEPT) for kind, pattern in row.items()}
