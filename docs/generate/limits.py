"""The reference of the limits that users meet. Every value is read from the constant that enforces it."""

from collections.abc import Iterator, Sequence
from importlib import import_module

from docs.generate.markdown import paragraph
from tenfold.cluster.limits import DEFAULT

Rows = list[tuple[str, str]]
BYTE_UNITS = (("GiB", 1 << 30), ("MiB", 1 << 20), ("KiB", 1 << 10), ("bytes", 1))
TIME_UNITS = (("days", 86_400_000), ("hours", 3_600_000), ("minutes", 60_000), ("seconds", 1000), ("ms", 1))


def _constant(path: str) -> int:
    """Return a constant by its full dotted path."""
    module, _, name = path.rpartition(".")
    return int(getattr(import_module(module), name))


def _in_largest_unit(value: int, units: Sequence[tuple[str, int]]) -> str:
    unit, factor = next((unit, factor) for unit, factor in units if value % factor == 0)
    return f"{value // factor:,} {unit.removesuffix('s') if value == factor else unit}"


def _count(value: int | str) -> str:
    return f"{_constant(value) if isinstance(value, str) else value:,}"


def _size(value: int | str) -> str:
    return _in_largest_unit(_constant(value) if isinstance(value, str) else value, BYTE_UNITS)


def _ms(value: int | str) -> str:
    return _in_largest_unit(_constant(value) if isinstance(value, str) else value, TIME_UNITS)


def _seconds(path: str) -> str:
    return _ms(_constant(path) * 1000)


def _cluster() -> Rows:
    return [
        ("A cluster has at most {} nodes.", _count(DEFAULT.nodes_max)),
        ("A cluster has at most {} shards. The number is fixed when it is created.", _count(DEFAULT.shards_max)),
        ("A node accepts at most {} Python clients, or fewer if `ulimit -Hn` is low.", _count(DEFAULT.callers_max)),
        (
            "A node holds {} long polls of Python stream readers, one for each partition. Further ones retry.",
            _count(DEFAULT.long_polls_max),
        ),
        ("It also holds {} long polls of queues and other services.", _count(DEFAULT.long_polls_max)),
        ("A request contains at most {}.", _size(DEFAULT.request_bytes_max)),
        ("A request's deadline is at most {}.", _ms(DEFAULT.deadline_ms_max)),
        (
            "A node queues at most {} requests of one operation.",
            _count("tenfold.node.replication.admission.WAITING_MAX"),
        ),
        ("A request waits in that queue for at most {}.", _seconds("tenfold.node.replication.admission.WAIT_S_MAX")),
        ("A Python client has at most {} operations queued or in flight.", _count(DEFAULT.client_queue_ops_max)),
        (
            "A node refuses object data that would leave less than {} of its disk free.",
            _size(DEFAULT.disk_reserve_bytes),
        ),
    ]


def _keys() -> Rows:
    return [
        ("A key is at most {} long.", _size(DEFAULT.key_bytes_max)),
        ("A value is at most {} long.", _size(DEFAULT.value_bytes_max)),
        ("A TTL is at most {}.", _ms(DEFAULT.ttl_ms_max)),
        ("A batch contains at most {} operations for one shard.", _count(DEFAULT.batch_ops_max)),
        ("A transaction contains at most {} operations.", _count(DEFAULT.transaction_ops_max)),
        ("A node serves at most {} watches, of keys, prefixes or locks.", _count(DEFAULT.watches_max)),
        (
            "They have at most {} streams, of about 25 KiB each. A prefix has one for each shard that the node leads.",
            _count(DEFAULT.watch_streams_max),
        ),
        (
            "A node holds {} of events for clients that do not read, and then one more reply for each.",
            _size(DEFAULT.watch_unsent_bytes_max),
        ),
        ("A watch buffers {} of unread events in the client, and then pauses.", _size(DEFAULT.client_watch_bytes_max)),
        ("All watches of a client buffer {}, and then one event each.", _size(DEFAULT.client_watches_bytes_max)),
        ("A shard keeps at most {} changes from which a watch can resume.", _count(DEFAULT.feed_records_max)),
        ("Those changes take at most {}.", _size(DEFAULT.feed_bytes_max)),
    ]


def _locks() -> Rows:
    return [
        ("A lock's name is at most {} long.", _size(DEFAULT.lock_name_bytes_max)),
        ("An owner's name is at most {} long.", _size(DEFAULT.lock_owner_bytes_max)),
        ("A holder's metadata is at most {} long.", _size(DEFAULT.lock_metadata_bytes_max)),
        ("A lease's TTL is at least {}.", _ms(DEFAULT.lock_ttl_ms_min)),
        ("A lease's TTL is at most {}.", _ms(DEFAULT.lock_ttl_ms_max)),
        ("A lock delay is at most {}.", _ms(DEFAULT.lock_delay_ms_max)),
        ("A lock has at most {} waiters.", _count(DEFAULT.lock_waiters_max)),
        ("A semaphore has at most {} permits.", _count(DEFAULT.lock_permits_max)),
        ("One call acquires at most {} locks.", _count(DEFAULT.lock_group_max)),
        ("A node notifies {} leases of grants and losses. Further ones poll.", _count(DEFAULT.watches_max)),
        ("A shard stores at most {} locks.", _count(DEFAULT.locks_max)),
        ("A shard remembers a lock's highest fencing token for {} after its last use.", _ms(DEFAULT.fence_expiry_ms)),
    ]


def _queues() -> Rows:
    return [
        (
            "A message is at most {} long, unless it compresses well.",
            _size("tenfold.cluster.limits.MESSAGE_BYTES_MAX"),
        ),
        ("A message's priority is between 0 and {}.", _count("tenfold.node.engines.queue.timing.PRIORITY_MAX")),
        (
            "An SQS message is at most {} long, including its attributes.",
            _size("tenfold.extensions.sqs.protocols.sqs.validation.MESSAGE_BYTES_MAX"),
        ),
        (
            "An SQS message has at most {} attributes.",
            _count("tenfold.cluster.formats.message_attributes.ATTRIBUTES_MAX"),
        ),
        (
            "An SQS batch contains at most {} messages.",
            _count("tenfold.extensions.sqs.protocols.sqs.validation.BATCH_MAX"),
        ),
        (
            "An SQS visibility timeout is at most {}.",
            _seconds("tenfold.extensions.sqs.protocols.sqs.validation.VISIBILITY_S_MAX"),
        ),
        (
            "A redrive policy's `maxReceiveCount` is at most {}.",
            _count("tenfold.extensions.sqs.protocols.sqs.attributes.RECEIVES_MAX"),
        ),
        ("An SNS message is at most {} long.", _size("tenfold.extensions.sns.protocols.sns.message.MESSAGE_BYTES_MAX")),
        (
            "The copies of an SNS publish take at most {}.",
            _size("tenfold.extensions.sns.protocols.sns.service.COPIES_BYTES_MAX"),
        ),
        (
            "An SNS topic has at most {} subscriptions.",
            _count("tenfold.extensions.sns.protocols.sns.management.SUBSCRIPTIONS_MAX"),
        ),
    ]


def _streams() -> Rows:
    return [
        ("A topic has at most {} partitions.", _count("tenfold.client.stream.topics.PARTITIONS_MAX")),
        (
            "A Kafka record batch is at most {} long.",
            _size("tenfold.extensions.kafka.protocols.kafka.configs.BATCH_BYTES_MAX"),
        ),
        (
            "A Kinesis record is at most {} long.",
            _size("tenfold.extensions.kinesis.protocols.kinesis.shapes.RECORD_BYTES_MAX"),
        ),
        (
            "A Kinesis put has at most {} records.",
            _count("tenfold.extensions.kinesis.protocols.kinesis.shapes.PUT_RECORDS_MAX"),
        ),
        (
            "A Kinesis put is at most {} long.",
            _size("tenfold.extensions.kinesis.protocols.kinesis.shapes.PUT_BYTES_MAX"),
        ),
        (
            "A Kafka record batch has at most {} records.",
            _count("tenfold.extensions.kafka.protocols.kafka.batches.RECORDS_MAX"),
        ),
        (
            "A compressed batch is accepted only if it expands to at most {}.",
            _size("tenfold.cluster.formats.record_batches.DECOMPRESSED_BYTES_MAX"),
        ),
        (
            "A Produce request is at most {} long.",
            _size("tenfold.extensions.kafka.protocols.kafka.server.FRAME_BYTES_MAX"),
        ),
        (
            "Any other Kafka request is at most {} long. A longer one closes the connection.",
            _size("tenfold.extensions.kafka.protocols.kafka.server.OTHER_FRAME_BYTES_MAX"),
        ),
        (
            "A Kafka transaction's timeout is at most {}.",
            _ms("tenfold.extensions.kafka.protocols.kafka.transactions.TIMEOUT_MS_MAX"),
        ),
        (
            "The metadata of a committed offset is at most {} characters long.",
            _count("tenfold.extensions.kafka.protocols.kafka.offsets.METADATA_MAX"),
        ),
    ]


def _blobs() -> Rows:
    return [
        ("An object's key is at most {} long.", _size("tenfold.extensions.s3.protocols.s3.call.KEY_BYTES_MAX")),
        (
            "One `PutObject` or `UploadPart` request uploads at most {}.",
            _size("tenfold.extensions.s3.protocols.s3.payload.BYTES_MAX"),
        ),
        ("An XML body is at most {} long.", _size("tenfold.extensions.s3.protocols.s3.payload.DOCUMENT_BYTES_MAX")),
        (
            "An XML body has at most {} start and end tags.",
            _count("tenfold.extensions.aws.protocols.aws.documents.TAGS_MAX"),
        ),
        ("A multipart upload has at most {} parts.", _count("tenfold.extensions.s3.protocols.s3.call.PARTS_MAX")),
        (
            "Every part except the last is at least {} long.",
            _size("tenfold.node.engines.blob.multipart.PART_BYTES_MIN"),
        ),
        (
            "The user metadata that an S3 client sends is at most {} long.",
            _size("tenfold.extensions.s3.protocols.s3.description.METADATA_BYTES_MAX"),
        ),
        ("An object has at most {} tags.", _count("tenfold.extensions.s3.protocols.s3.tags.OBJECT_TAGS_MAX")),
        ("A bucket has at most {} lifecycle rules.", _count("tenfold.extensions.s3.protocols.s3.lifecycle.RULES_MAX")),
        (
            "A bucket has at most {} event notifications.",
            _count("tenfold.extensions.s3.protocols.s3.notifications.NOTICES_MAX"),
        ),
        (
            "A page of a listing contains at most {} keys.",
            _count("tenfold.extensions.s3.protocols.s3.call.PAGE_SIZE_MAX"),
        ),
        ("A presigned URL is valid for at most {}.", _seconds("tenfold.cluster.formats.aws_signatures.EXPIRES_S_MAX")),
    ]


def _items() -> Rows:
    from tenfold.extensions.items.attribute_values import KEY_BYTES_MAX
    from tenfold.extensions.items.client.schema import INDEX_LIMIT_BY_KIND

    return [
        ("An item is at most {}.", _size("tenfold.extensions.items.attribute_values.ITEM_BYTES_MAX")),
        (
            "Lists and maps are nested at most {} levels deep.",
            _count("tenfold.extensions.items.attribute_values.DEPTH_MAX"),
        ),
        (
            "A DynamoDB request is at most {} long.",
            _size("tenfold.extensions.aws.protocols.aws.endpoint.BODY_BYTES_MAX"),
        ),
        (
            "An expression has at most {} characters.",
            _count("tenfold.extensions.dynamodb.protocols.dynamodb.expressions.EXPRESSION_LENGTH_MAX"),
        ),
        ("A partition key is at most {} long.", _size(KEY_BYTES_MAX[0])),
        ("A sort key is at most {} long.", _size(KEY_BYTES_MAX[1])),
        ("A table has at most {} global secondary indexes.", _count(INDEX_LIMIT_BY_KIND["GlobalSecondaryIndexes"])),
        ("A table has at most {} local secondary indexes.", _count(INDEX_LIMIT_BY_KIND["LocalSecondaryIndexes"])),
        (
            "A page of `Query` or `Scan` reads at most {}.",
            _size("tenfold.extensions.dynamodb.protocols.dynamodb.pages.PAGE_BYTES_MAX"),
        ),
        (
            "`BatchGetItem` reads at most {} items.",
            _count("tenfold.extensions.dynamodb.protocols.dynamodb.shapes.GETS_MAX"),
        ),
        (
            "`BatchWriteItem` writes at most {} items.",
            _count("tenfold.extensions.dynamodb.protocols.dynamodb.shapes.WRITES_MAX"),
        ),
        (
            "A DynamoDB transaction contains at most {} actions.",
            _count("tenfold.extensions.dynamodb.protocols.dynamodb.shapes.ACTIONS_MAX"),
        ),
        (
            "A DynamoDB transaction writes at most {}.",
            _size("tenfold.extensions.dynamodb.protocols.dynamodb.validation.TRANSACTION_BYTES_MAX"),
        ),
    ]


def _gcs() -> Rows:
    package = "tenfold.extensions.gcs.protocols.gcs"
    return [
        ("An object's name is at most {} long.", _size(f"{package}.call.NAME_BYTES_MAX")),
        ("Its custom metadata is at most {} long.", _size(f"{package}.resources.METADATA_BYTES_MAX")),
        ("A JSON body is at most {} long.", _size(f"{package}.call.JSON_BYTES_MAX")),
        ("A multipart upload is at most {} long.", _size(f"{package}.uploads.MULTIPART_BYTES_MAX")),
        ("A resumable upload has at most {} chunks.", _count(f"{package}.resumable.CHUNKS_MAX")),
        (
            "With over {} before its last chunk, it has an MD5 only if the client sends one.",
            _size(f"{package}.resumable.MD5_BYTES_MAX"),
        ),
        ("A composition has at most {} sources.", _count(f"{package}.copies.COMPONENTS_MAX")),
        ("A batch has at most {} calls.", _count(f"{package}.batches.CALLS_MAX")),
        ("A batch is at most {} long.", _size(f"{package}.batches.BYTES_MAX")),
    ]


def _memcached() -> Rows:
    return [
        ("A key is at most {} long.", _size("tenfold.extensions.memcached.protocols.memcached.parser.KEY_BYTES_MAX")),
        ("A value is at most {} long.", _size("tenfold.node.engines.cache.memory.memcached.VALUE_BYTES_MAX")),
        ("A `get` names at most {} keys.", _count("tenfold.extensions.memcached.protocols.memcached.parser.KEYS_MAX")),
        (
            "A command line is at most {} long.",
            _size("tenfold.extensions.memcached.protocols.memcached.parser.LINE_BYTES_MAX"),
        ),
    ]


def _graphs() -> Rows:
    limits = "tenfold.extensions.graph.engine.limits"
    return [
        ("A graph has at most {} nodes and relationships.", _count(f"{limits}.GRAPH_ENTITIES_MAX")),
        ("A graph holds at most {} of data.", _size(f"{limits}.GRAPH_BYTES_MAX")),
        ("A shard holds at most {} graphs.", _count(f"{limits}.GRAPHS_PER_SHARD_MAX")),
        ("A query has at most {} characters.", _count(f"{limits}.QUERY_CHARS_MAX")),
        ("A query nests at most {} levels of brackets, operators and subqueries.", _count(f"{limits}.NESTING_MAX")),
        ("A value in a result nests at most {} levels of lists and maps.", _count(f"{limits}.NESTING_MAX")),
        ("A list from `range()` has at most {} elements.", _count(f"{limits}.RANGE_ELEMENTS_MAX")),
        (
            "A query with its parameters is at most {} long.",
            _size("tenfold.extensions.graph.protocols.bolt.framing.MESSAGE_BYTES_MAX"),
        ),
        (
            "A Bolt message is nested at most {} levels deep.",
            _count("tenfold.extensions.graph.protocols.bolt.packstream.DEPTH_MAX"),
        ),
        ("A query runs for at most {}.", _seconds(f"{limits}.QUERY_S_MAX")),
        ("A worker process uses at most {} of memory.", _size(f"{limits}.WORKER_BYTES_MAX")),
        ("A result has at most {} rows.", _count(f"{limits}.RESULT_ROWS_MAX")),
        ("A result is at most {} long.", _size(f"{limits}.RESULT_BYTES_MAX")),
        ("A transaction changes at most {} nodes and relationships.", _count(f"{limits}.TRANSACTION_ENTITIES_MAX")),
        ("Those are at most {} long.", _size(f"{limits}.TRANSACTION_CHANGE_BYTES_MAX")),
        ("A transaction's queries and parameters are at most {} long.", _size(f"{limits}.TRANSACTION_QUERY_BYTES_MAX")),
    ]


def _cassandra() -> Rows:
    package = "tenfold.extensions.cassandra.protocols.cassandra"
    return [
        ("A request is at most {} long.", _size(f"{package}.endpoint.FRAME_BYTES_MAX")),
        ("A row takes at most {}.", _size("tenfold.extensions.items.engine.partitions.ROW_BYTES_MAX")),
        ("A partition key or clustering key is at most {} long.", _size(f"{package}.storage.KEY_BYTES_MAX")),
        ("A collection in a request has at most {} elements.", _count(f"{package}.cql.types.ELEMENTS_MAX")),
        ("A table has at most {} columns.", _count(f"{package}.definitions.COLUMNS_MAX")),
        ("A user-defined type has at most {} fields.", _count(f"{package}.user_types.FIELDS_MAX")),
        ("The definitions of all tables take at most {}.", _size(f"{package}.catalog.SCHEMA_BYTES_MAX")),
        ("A batch has at most {} statements.", _count(f"{package}.commits.STATEMENTS_MAX")),
        ("A request writes to at most {} partitions.", _count(f"{package}.commits.PARTITIONS_MAX")),
        ("A request writes at most {} cells.", _count(f"{package}.commits.CHANGES_MAX")),
        ("A request changes at most {} list elements by index.", _count(f"{package}.commits.LIST_INDEXES_MAX")),
        ("A request deletes at most {} ranges of a partition.", _count(f"{package}.commits.RANGES_MAX")),
        (
            "A partition keeps {} range tombstones.",
            _count("tenfold.extensions.items.engine.partitions.PURGED_RANGES_MAX"),
        ),
        ("`IN` selects at most {} keys.", _count(f"{package}.restrictions.COMBINATIONS_MAX")),
        ("A statement has at most {} tokens.", _count(f"{package}.cql.tokens.TOKENS_MAX")),
        ("Terms and types are nested at most {} levels deep.", _count(f"{package}.cql.term_parser.DEPTH_MAX")),
        ("A result without paging is at most {} long.", _size(f"{package}.reads.UNPAGED_BYTES_MAX")),
        (
            "The running requests and unsent responses of a node hold at most {} together.",
            _size(f"{package}.service.NODE_MEMORY_BYTES_MAX"),
        ),
        (
            "A client is disconnected if it has not taken a response after {}.",
            _seconds(f"{package}.endpoint.SEND_TIMEOUT_S"),
        ),
    ]


def _redis() -> Rows:
    request_bytes = _constant("tenfold.node.protocols.redis.stream.REQUEST_BYTES_MAX")
    whole_mib = request_bytes - request_bytes % 2**20  # The rest is for the protocol's framing.
    reply_bytes = _constant("tenfold.node.engines.cache.reply_limit.REPLY_BYTES_MAX")
    script_commands = _count("tenfold.node.engines.cache.scripting.runner.MANY_COMMANDS")
    unsent = _size("tenfold.node.protocols.redis.slow_subscribers.UNSENT_MESSAGE_BYTES_MAX")
    all_unsent = _size("tenfold.node.protocols.redis.slow_subscribers.TOTAL_UNSENT_BYTES_MAX")
    return [
        ("There are {} databases, numbered from 0.", _count("tenfold.client.cache.DATABASES")),
        ("A command carries at most {} of arguments.", _size(whole_mib)),
        (
            "The elements that a read returns, or all reads of a transaction, have at most {}.",
            _size(reply_bytes - reply_bytes % 2**20),
        ),
        (
            f"A Lua script that has called more than {script_commands} commands is stopped after {{}}.",
            _seconds("tenfold.node.engines.cache.scripting.runner.RUN_S_MAX"),
        ),
        (
            "A Lua script uses at most {} of memory.",
            _size("tenfold.node.engines.cache.scripting.runner.MEMORY_BYTES_MAX"),
        ),
        ("A subscriber is disconnected when it falls {} behind.", unsent),
        ("If a node's subscribers are {} behind in all, it disconnects the slowest.", all_unsent),
    ]


def _search() -> Rows:
    engine = "tenfold.extensions.search.engine"
    queries = f"{engine}.query.field_queries"
    protocol = "tenfold.extensions.elasticsearch.protocols.elasticsearch"
    return [
        ("A document is at most {}.", _size(f"{engine}.store.SOURCE_BYTES_MAX")),
        ("A document's ID is at most {} long.", _size(f"{protocol}.documents.ID_BYTES_MAX")),
        ("The settings of an index can allow at most {} fields.", _count(f"{engine}.definitions.FIELDS_MAX")),
        ("A `_bulk` request is at most {} long.", _size(f"{protocol}.bulk.BODY_BYTES_MAX")),
        ("An action line is at most {} long.", _size(f"{protocol}.bulk.ACTION_BYTES_MAX")),
        ("Any other request is at most {} long.", _size(f"{protocol}.dispatch.BODY_BYTES_MAX")),
        ("It contains at most {} JSON values.", _count(f"{protocol}.dispatch.VALUES_MAX")),
        ("The text of a query or of `_analyze` has at most {} characters.", _count(f"{queries}.TEXT_LENGTH_MAX")),
        (
            "The words of a search that allow two edits have at most {} characters in all.",
            _count(f"{queries}.FUZZY_LENGTH_MAX"),
        ),
        (
            "A geo query, a `nested` join or `function_score` examines at most {} documents of a shard.",
            _count(f"{engine}.query.scanner.SCAN_DOCUMENTS_MAX"),
        ),
        ("`max_result_window` can allow a `from` + `size` of at most {}.", _count(f"{engine}.sorter.WINDOW_MAX")),
        (
            "The hits of one shard, including the skipped ones, hold at most {}.",
            _size(f"{engine}.store.ANSWER_BYTES_MAX"),
        ),
        (
            "A phrase of three or more words with `slop` has at most {} candidate documents.",
            _count(f"{queries}.RECHECKED_DOCUMENTS_MAX"),
        ),
        ("The `analysis` settings of an index take at most {}.", _size(f"{protocol}.settings.ANALYSIS_BYTES_MAX")),
        ("They have at most {} definitions of each kind.", _count(f"{engine}.custom_analysis.catalog.DEFINITIONS_MAX")),
        ("A synonym filter has at most {} rules.", _count(f"{engine}.custom_analysis.synonyms.RULES_MAX")),
        (
            "A custom analyzer produces at most {} tokens for one value.",
            _count(f"{engine}.custom_analysis.catalog.TOKENS_MAX"),
        ),
        ("There are at most {} templates of each kind.", _count(f"{protocol}.templates.TEMPLATES_MAX")),
        ("A query has at most {} clauses.", _count(f"{queries}.CLAUSES_MAX")),
        (
            "The Base64 of a `wrapper` query has at most {} characters.",
            _count(f"{engine}.query.translator.WRAPPED_LENGTH_MAX"),
        ),
        (
            "A response has at most {} lists of `inner_hits` for `collapse`.",
            _count(f"{protocol}.collapse.INNER_SEARCHES_MAX"),
        ),
        ("Each of those has at most {} hits.", _count(f"{protocol}.collapse.INNER_HITS_MAX")),
        (
            "The histograms of a search have at most {} empty buckets in all.",
            _count(f"{engine}.aggregation.merger.EMPTY_BUCKETS_MAX"),
        ),
        ("A `composite` aggregation has at most {} sources.", _count(f"{engine}.aggregation.specs.SOURCES_MAX")),
        ("`fields` has at most {} entries.", _count(f"{protocol}.hit_fields.PATTERNS_MAX")),
        ("A keyword is at most {} long.", _size(f"{engine}.values.KEYWORD_BYTES_MAX")),
        (
            "A Raft shard has at most {} indexes, which are placed by the hash of their names.",
            _count(f"{engine}.store.INDEXES_MAX"),
        ),
        (
            "A wildcard pattern or regular expression has at most {} characters.",
            _count(f"{engine}.query.patterns.LENGTH_MAX"),
        ),
        ("It has at most {} wildcards.", _count(f"{queries}.PATTERN_COST_MAX")),
        ("Fuzziness is at most {}.", _count(f"{engine}.query.match_options.EDITS_MAX")),
        ("A document has at most {} nested objects.", _count(f"{engine}.nested.OBJECTS_MAX")),
        ("`_mget` reads at most {} documents.", _count(f"{protocol}.reads.DOCUMENTS_MAX")),
        ("`_msearch` runs at most {} searches.", _count(f"{protocol}.searches.SEARCHES_MAX")),
        ("A query is nested at most {} levels deep.", _count(f"{engine}.query.translator.DEPTH_MAX")),
        ("A `terms` query lists at most {} terms.", _count(f"{queries}.TERMS_MAX")),
        ("Aggregations are nested at most {} levels deep.", _count(f"{engine}.aggregation.specs.DEPTH_MAX")),
        ("Aggregations return at most {} buckets.", _count(f"{engine}.aggregation.specs.BUCKETS_MAX")),
        (
            "The `keep_alive` of a scroll or point in time is at most {}.",
            _seconds(f"{protocol}.cursors.KEEP_ALIVE_S_MAX"),
        ),
    ]


def _zookeeper() -> Rows:
    engine = "tenfold.extensions.zookeeper.engine"
    protocol = "tenfold.extensions.zookeeper.protocols.zookeeper"
    wire = f"{protocol}.wire"
    return [
        ("A request has at most {} bytes. A longer one closes the connection.", _count(f"{wire}.FRAME_BYTES_MAX")),
        ("Before the login, a request is at most {} long.", _size(f"{wire}.LOGIN_FRAME_BYTES_MAX")),
        ("A path is at most {} long.", _size(f"{wire}.TEXT_BYTES_MAX")),
        ("An ACL has at most {} entries.", _count(f"{wire}.ACL_ENTRIES_MAX")),
        ("An ACL is at most {} long.", _size(f"{engine}.acls.ACL_BYTES_MAX")),
        ("A `multi` has at most {} operations, and must fit in one commit.", _count(f"{wire}.MULTI_PARTS_MAX")),
        ("A listing or a `multiRead` returns at most {}.", _size(f"{engine}.tree.REPLY_BYTES_MAX")),
        ("A `setWatches` has at most {} paths.", _count(f"{wire}.RESTORED_WATCHES_MAX")),
        ("A connection has at most {} watches.", _count(f"{protocol}.watches.WATCHES_MAX")),
        ("A connection has at most {} `digest` identities.", _count(f"{protocol}.login.IDENTITIES_MAX")),
        ("A session's timeout is raised to at least {} ms.", _count(f"{wire}.TIMEOUT_MS_MIN")),
        ("A session's timeout is lowered to at most {} ms.", _count(f"{wire}.TIMEOUT_MS_MAX")),
    ]


def _mongodb() -> Rows:
    engine = "tenfold.extensions.mongodb.engine"
    wire = "tenfold.extensions.mongodb.protocols.mongodb.wire"
    return [
        ("A document is at most {} long.", _size(f"{engine}.language.values.DOCUMENT_BYTES_MAX")),
        ("A document or a command is nested at most {} levels deep.", _count(f"{engine}.language.values.DEPTH_MAX")),
        ("A message is at most {} long.", _size(f"{wire}.MESSAGE_BYTES_MAX")),
        ("A write command has at most {} statements. Drivers split larger batches.", _count(f"{wire}.WRITE_BATCH_MAX")),
        ("A collection has at most {} indexes.", _count(f"{engine}.catalog.INDEXES_MAX")),
        ("A document has at most {} keys in one index.", _count(f"{engine}.indexes.KEYS_MAX")),
        ("`$in` has at most {} values.", _count(f"{engine}.language.filters.CHOICES_MAX")),
        (
            "The options and index definitions of a collection take at most {}.",
            _size(f"{engine}.catalog.DEFINITION_BYTES_MAX"),
        ),
        ("Views are nested at most {} deep.", _count(f"{engine}.pipeline.VIEW_DEPTH_MAX")),
        (
            "A regular expression that needs backtracking has at most {} characters.",
            _count(f"{engine}.language.backtracking.PATTERN_CHARS_MAX"),
        ),
        ("A pipeline has at most {} stages.", _count(f"{engine}.pipeline.STAGES_MAX")),
        (
            "A computed document, and the result of `distinct`, is at most {} long.",
            _size(f"{engine}.language.values.COMPUTED_BYTES_MAX"),
        ),
        (
            "A sort without an index, a `$group` or a window stage holds at most {}.",
            _size(f"{engine}.sorting.MEMORY_BYTES_MAX"),
        ),
        (
            "The running queries and open cursors of a node hold at most {} of documents together.",
            _size(f"{engine}.sorting.NODE_MEMORY_BYTES_MAX"),
        ),
        ("A transaction lasts at most {}.", _seconds(f"{engine}.sessions.LIFETIME_S_MAX")),
        ("A transaction writes to at most {} collections.", _count(f"{engine}.sessions.COLLECTIONS_MAX")),
        ("In one shard, it writes at most {} documents and index keys.", _count(f"{engine}.staging.STAGED_ROWS_MAX")),
        ("Their old and new versions have at most {} together.", _size(f"{engine}.staging.STAGED_BYTES_MAX")),
        ("A shard keeps {} of changes, for snapshots and change streams.", _size(f"{engine}.changes.LOG_BYTES")),
        ("`$search` has at most {} characters.", _count(f"{engine}.language.text.SEARCH_CHARS_MAX")),
        ("A node has at most {} open cursors.", _count(f"{engine}.cursors.CURSORS_MAX")),
        ("An idle cursor is closed after {}.", _seconds(f"{engine}.cursors.IDLE_S_MAX")),
    ]


def _edge() -> Rows:
    return [
        (
            "A request's headers are at most {} long in total.",
            _size("tenfold.extensions.edge.protocols.edge.message_reader.HEAD_BYTES_MAX"),
        ),
        (
            "A request has at most {} headers.",
            _count("tenfold.extensions.edge.protocols.edge.message_reader.HEADERS_MAX"),
        ),
        (
            "A response is cached only if it is at most {}.",
            _size("tenfold.extensions.edge.engine.cached_response.ENTRY_BYTES_MAX"),
        ),
        (
            "The cache keeps at most {} variants (`Vary`) of one URL.",
            _count("tenfold.extensions.edge.engine.cache_store.VARIANTS_MAX"),
        ),
    ]


def blocks() -> Iterator[str]:
    yield "# Limits"
    yield paragraph(
        """These limits are built in and cannot be configured. The page of each service describes its guarantees and
        what it does not support."""
    )
    sections = {
        "Cluster and requests": _cluster(),
        "Keys": _keys(),
        "Locks": _locks(),
        "Queues and SQS": _queues(),
        "Streams and Kafka": _streams(),
        "Blobs and S3": _blobs(),
        "Items and DynamoDB": _items(),
        "Redis": _redis(),
        "Search": _search(),
        "Cloud Storage": _gcs(),
        "Memcached": _memcached(),
        "Graphs": _graphs(),
        "MongoDB": _mongodb(),
        "Cassandra": _cassandra(),
        "ZooKeeper": _zookeeper(),
        "Edge": _edge(),
    }
    for title, rows in sections.items():
        yield f"## {title}"
        yield "\n".join(f"- {sentence.format(f'**{value}**')}" for sentence, value in rows)
