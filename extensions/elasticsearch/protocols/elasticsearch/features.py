"""The feature flags of this protocol, which the manifest announces."""

FEATURE_INDEX_OPTIONS = "search index options"
"""Feature flag: the node supports changing index settings, all date formats, more analyzers and scrolls by score."""
FEATURE_LOG_SEARCH = "search of logs"
"""Feature flag: the node has the field types of logs, `collapse`, `min_score` and `_source` in an update."""
FEATURE_REPOSITORY_SEARCH = "search of repositories"
"""Feature flag: the node has `track_scores`, and the date formats such as `basic_date_time`."""
