"""The fields of a reply that must equal those of the real server."""

COMPARED_FIELDS = (
    *("ok", "code", "errInfo", "n", "nModified", "upserted", "value", "values", "lastErrorObject", "numIndexesAfter"),
    *("hidden_old", "hidden_new", "expireAfterSeconds_old", "expireAfterSeconds_new"),
    *("views", "count", "size", "nindexes"),
)
