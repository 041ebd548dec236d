"""The Elasticsearch and OpenSearch REST API.

`endpoint` receives requests and `dispatch` routes them to a handler. `coordinator` sends a search to the shards and
merges their results. The indexes themselves are in extensions/search/engine. See extensions/search/README.md.

These details add to the differences from Elasticsearch that the manual lists.

Requests:

- A body is read as JSON whatever its Content-Type.
- A refresh can take 0.25 s longer after recent searches, on a new index or after a failover. Deleting an index or
  changing an alias always waits that long, until no node uses the old name.
- On a write, `timeout` limits each wait for a shard, but not that for `refresh`. A change to an index or an alias that
  takes longer returns `"acknowledged": false`, and continues in the background.
- `_name` and `prefix_length` in a search, `_source` in an update of `_bulk`, and `external_gte` are refused.
- `simple_query_string` takes only the `flags` ALL. `more_like_this` names up to 20 stored documents, and has no
  `unlike`, `analyzer` or `boost_terms`. Each `inner_hits` of `collapse` needs a `name`.
- Only the outermost `nested` query takes `inner_hits`. The `completion` suggester has no contexts or patterns.
- The keep-alive of a scroll or a point in time counts as at least an hour. A scroll stores its order if it has at most
  10,000 hits whose ids and sort values fit in 512 KiB. Otherwise one without `sort` is in the order of creation.

Mappings and settings:

- An index has 1,000 fields, unless `mapping.total_fields.limit` raises that. Closing an index frees no memory.
- `index`, `doc_values` and `index_options` limit searches, but save no space. `norms` is accepted only at its default.
- The target of `copy_to` must be a mapped text or keyword field in the same nested object.
- `constant_keyword` needs its `value` when the index is created. `ignore_malformed` cannot be changed later.
- `date_nanos` has nanoseconds in queries and sorts, and milliseconds in aggregations.
- The values of `flattened` are keywords, which cannot be sorted by or highlighted. `binary` cannot be searched.
- In an analyzer's `pattern`, the classes of letters, digits and spaces cover only ASCII. The `type` of a token in
  `_analyze` is derived from its text.

Aggregations:

- `shard_size` is at least 1.5 times `size`, plus 10. `precision_threshold`, `execution_hint` and `collect_mode` change
  nothing.
- A document with `"_doc_count": 30` counts as 30 in every bucket, and as one in metrics and in `hits.total`.
- A query for each bucket is also needed in an index with `_doc_count`, for a `date_histogram` that daylight saving time
  shifts, and for `terms` with `include`, `exclude` or a `min_doc_count` of 0.
"""
