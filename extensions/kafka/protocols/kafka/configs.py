"""Kafka's topic configs: which exist, how they are validated, and how they map to a stream's settings.

A Kafka topic is a Tenfold stream, and `StreamSettings` is the stored form of its configuration. Each config that a
Kafka client sets is stored as text in `StreamSettings.configs`. Retention and compaction, however, are controlled by
three separate fields: `kept_ms` (the retention time), `kept_bytes` (the retention size) and `compacted`. Tenfold's own
client changes those fields without updating the text, so the function `overrides` prefers them where the two disagree.
"""

import re
from collections.abc import Callable, Mapping, Sequence
from enum import IntEnum
from types import MappingProxyType
from typing import NamedTuple, Protocol

from kio.schema.errors import ErrorCode
from kio.static.primitive import i8

from tenfold.cluster.formats.record_rules import (
    MAX_MESSAGE_BYTES,
    TIMESTAMP_AFTER_MAX,
    TIMESTAMP_BEFORE_MAX,
    TIMESTAMP_TYPE,
)
from tenfold.extensions.kafka.protocols.kafka.errors import KafkaError
from tenfold.proto.gen.stream_pb2 import StreamConfig, StreamSettings

INT_MAX = 2**31 - 1
LONG_MAX = 2**63 - 1
# Where the value of a config comes from, as DescribeConfigs numbers it.
SOURCE_TOPIC = i8(1)
SOURCE_CLUSTER = i8(3)
SOURCE_DEFAULT = i8(5)

BATCH_BYTES_MAX = 1024 * 1024 + 12
"""Kafka's default `message.max.bytes`: 1 MiB and the offset and length of a batch."""
DEFAULT_AFTER_MS_MAX = 3_600_000
RETENTION_MAX = 1 << 60
"""Longer retentions are capped, so that adding a time to them cannot overflow."""
QUOTED_LENGTH_MAX = 100
"""An error message repeats at most this many characters of a name or value from the request."""

POLICY = "cleanup.policy"
RETENTION_MS = "retention.ms"
RETENTION_BYTES = "retention.bytes"
MIN_IN_SYNC = "min.insync.replicas"
MIN_LAG = "min.compaction.lag.ms"
MAX_LAG = "max.compaction.lag.ms"


class ConfigType(IntEnum):
    """The type of a config, as DescribeConfigs numbers it."""

    BOOLEAN = 1
    STRING = 2
    INT = 3
    LONG = 5
    DOUBLE = 6
    LIST = 7


class Operation(IntEnum):
    """An operation of IncrementalAlterConfigs."""

    SET = 0
    DELETE = 1
    APPEND = 2
    SUBTRACT = 3


class ConfigChange(Protocol):
    """A config in a request. In IncrementalAlterConfigs it also has a `config_operation`."""

    @property
    def name(self) -> str: ...

    @property
    def value(self) -> str | None: ...


class Config(NamedTuple):
    """The definition of a topic config. `requirement` describes the values that `accepts` allows."""

    type: ConfigType
    default: str
    accepts: Callable[[str], bool]
    requirement: str
    documentation: str


def _integer(documentation: str, *, default: int, low: int, high: int = LONG_MAX) -> Config:
    """Define a config whose values are the integers from `low` to `high`."""

    def accepts(value: str) -> bool:
        return re.fullmatch(r"[-+]?[0-9]{1,19}", value) is not None and low <= int(value) <= high

    kind = ConfigType.INT if high <= INT_MAX else ConfigType.LONG
    return Config(kind, str(default), accepts, f"an integer from {low} to {high}", documentation)


def _choice(choices: Sequence[str], documentation: str) -> Config:
    """Define a config with a fixed set of values. The first one is the default."""
    return Config(ConfigType.STRING, choices[0], lambda value: value in choices, " or ".join(choices), documentation)


def _boolean(default: str, documentation: str) -> Config:
    """Return a boolean config, which accepts "true" and "false" in any letter case."""

    def accepts(value: str) -> bool:
        return value.lower() in ("true", "false")

    return Config(ConfigType.BOOLEAN, default, accepts, "true or false", documentation)


def _fixed(kind: ConfigType, default: str) -> Config:
    """Define a config of a feature that does not exist here. Tools that copy a topic send it with Kafka's default."""
    requirement = f"its default, {default or 'which is empty'}: other values are not supported"
    return Config(kind, default, lambda value: value.lower() == default.lower(), requirement, ONLY_THE_DEFAULT)


def _is_ratio(value: str) -> bool:
    """Return whether a value is a decimal number from 0 to 1."""
    # The quantifiers `++` and `*+` are possessive, so that a long run of digits causes no backtracking.
    return re.fullmatch(r"([0-9]++\.?[0-9]*+|\.[0-9]+)([eE][-+]?[0-9]+)?", value) is not None and float(value) <= 1


def _split_list(value: str) -> list[str]:
    return [item.strip() for item in value.split(",")] if value else []


def _is_cleanup_policy(value: str) -> bool:
    return bool(value) and set(_split_list(value)) <= {"compact", "delete"}


ONLY_THE_DEFAULT = "Only the default is supported."
NO_SEGMENTS = "Every value is met: each batch is indexed, and expires, by itself."
ALWAYS_SYNCED = "Every value is met: each batch is synced to disk before it is acknowledged."
TOPIC_CONFIGS: Mapping[str, Config] = MappingProxyType(
    {
        POLICY: Config(
            ConfigType.LIST, "delete", _is_cleanup_policy, "delete, compact or both", "How old records are removed."
        ),
        RETENTION_MS: _integer(
            "The age at which the delete policy removes a batch, or -1 for no limit.", default=-1, low=-1
        ),
        RETENTION_BYTES: _integer(
            "The size that the delete policy keeps, or -1 for no limit.", default=-1, low=-LONG_MAX
        ),
        "delete.retention.ms": _integer("How long compaction keeps a tombstone.", default=86_400_000, low=0),
        MIN_LAG: _integer("The age below which a record is not compacted.", default=0, low=0),
        MAX_LAG: _integer(
            "The age at which a record starts a compaction, whatever the dirty ratio.", default=LONG_MAX, low=1
        ),
        "min.cleanable.dirty.ratio": Config(
            ConfigType.DOUBLE, "0.5", _is_ratio, "0 to 1", "The share of new bytes that starts a compaction."
        ),
        MAX_MESSAGE_BYTES: _integer(
            "The largest batch that is accepted.", default=BATCH_BYTES_MAX, low=0, high=BATCH_BYTES_MAX
        ),
        TIMESTAMP_TYPE: _choice(["CreateTime", "LogAppendTime"], "Whether the producer or the broker sets timestamps."),
        TIMESTAMP_BEFORE_MAX: _integer("How far in the past a record's timestamp may be.", default=LONG_MAX, low=0),
        TIMESTAMP_AFTER_MAX: _integer(
            "How far in the future a record's timestamp may be.", default=DEFAULT_AFTER_MS_MAX, low=0
        ),
        MIN_IN_SYNC: _integer("At most a majority, which every write needs anyway.", default=1, low=1, high=INT_MAX),
        "compression.type": _fixed(ConfigType.STRING, "producer"),
        "unclean.leader.election.enable": _fixed(ConfigType.BOOLEAN, "false"),
        "message.downconversion.enable": _boolean("true", "As in Kafka 4, the old message formats are not served."),
        "flush.messages": _integer(ALWAYS_SYNCED, default=LONG_MAX, low=1),
        "flush.ms": _integer(ALWAYS_SYNCED, default=LONG_MAX, low=0),
        "segment.bytes": _integer(NO_SEGMENTS, default=1 << 30, low=14, high=INT_MAX),
        "segment.ms": _integer(NO_SEGMENTS, default=604_800_000, low=1),
        "segment.jitter.ms": _integer(NO_SEGMENTS, default=0, low=0),
        "segment.index.bytes": _integer(NO_SEGMENTS, default=10 << 20, low=4, high=INT_MAX),
        "index.interval.bytes": _integer(NO_SEGMENTS, default=4096, low=0, high=INT_MAX),
        "file.delete.delay.ms": _fixed(ConfigType.LONG, "60000"),
        "preallocate": _fixed(ConfigType.BOOLEAN, "false"),
        "compression.gzip.level": _fixed(ConfigType.INT, "-1"),
        "compression.lz4.level": _fixed(ConfigType.INT, "9"),
        "compression.zstd.level": _fixed(ConfigType.INT, "3"),
        "errors.deadletterqueue.group.enable": _fixed(ConfigType.BOOLEAN, "false"),
        "follower.replication.throttled.replicas": _fixed(ConfigType.LIST, ""),
        "leader.replication.throttled.replicas": _fixed(ConfigType.LIST, ""),
        "local.retention.bytes": _fixed(ConfigType.LONG, "-2"),
        "local.retention.ms": _fixed(ConfigType.LONG, "-2"),
        "max.decompressed.message.bytes": _fixed(ConfigType.INT, "2147483639"),
        "message.format.version": _fixed(ConfigType.STRING, "3.0-IV1"),
        "message.timestamp.difference.max.ms": _fixed(ConfigType.LONG, str(LONG_MAX)),
        "remote.copy.lag.bytes": _fixed(ConfigType.LONG, "-1"),
        "remote.copy.lag.ms": _fixed(ConfigType.LONG, "0"),
        "remote.log.copy.disable": _fixed(ConfigType.BOOLEAN, "false"),
        "remote.log.delete.on.disable": _fixed(ConfigType.BOOLEAN, "false"),
        "remote.storage.enable": _fixed(ConfigType.BOOLEAN, "false"),
    }
)


def value_of(configs: Mapping[str, str], name: str) -> str:
    """Return the value of a config, or its default if it is not set."""
    return configs.get(name, TOPIC_CONFIGS[name].default)


def cleanup_policies(configs: Mapping[str, str]) -> list[str]:
    return _split_list(value_of(configs, POLICY))


def stored_configs(settings: StreamSettings) -> dict[str, str]:
    """Return the configs as Kafka clients set them. For the cleanup policy and retention, use `overrides`.

    Values that releases up to 0.12.0 stored without effect, and that are refused now, are left out.
    """
    return {
        config.name: config.value
        for config in settings.configs
        if config.name in TOPIC_CONFIGS and TOPIC_CONFIGS[config.name].accepts(config.value)
    }


def overrides(settings: StreamSettings) -> dict[str, str]:
    """Return the configs that are set for a topic, through Kafka's protocol or through Tenfold's own client.

    The result is the stored configs, with the cleanup policy and the retention replaced where `settings.compacted`,
    `settings.kept_ms` or `settings.kept_bytes` contradict them.
    """
    configs = stored_configs(settings)
    if _contradicts_policy(settings, cleanup_policies(configs)):
        configs[POLICY] = _policy_in_effect(settings)
    if "delete" in cleanup_policies(configs):
        for name, limit in (RETENTION_MS, settings.kept_ms), (RETENTION_BYTES, settings.kept_bytes):
            if limit != _retention_limit(configs, name):
                configs[name] = str(limit or -1)  # no limit is 0 in the settings, and -1 in Kafka
    return configs


def _contradicts_policy(settings: StreamSettings, policies: Sequence[str]) -> bool:
    """Return whether the settings differ from `policies` on compaction, or limit retention without `delete`."""
    compaction_differs = settings.compacted != ("compact" in policies)
    return compaction_differs or (_limits_retention(settings) and "delete" not in policies)


def _policy_in_effect(settings: StreamSettings) -> str:
    """Return the `cleanup.policy` that describes what the settings do."""
    if not settings.compacted:
        return "delete"
    return "compact,delete" if _limits_retention(settings) else "compact"


def _limits_retention(settings: StreamSettings) -> bool:
    return bool(settings.kept_ms or settings.kept_bytes)


def defaults(write_quorum: int) -> dict[str, str]:
    """Return the default of every topic config, in a cluster whose writes need `write_quorum` replicas."""
    return {name: config.default for name, config in TOPIC_CONFIGS.items()} | {MIN_IN_SYNC: str(write_quorum)}


def _retention_limit(configs: Mapping[str, str], name: str) -> int:
    """Return the retention config `name` as a value for `kept_ms` or `kept_bytes`, capped at `RETENTION_MAX`.

    In those fields, 0 means no limit. A negative config therefore becomes 0, and a config of 0 becomes 1.
    """
    value = int(value_of(configs, name))
    return 0 if value < 0 else min(max(value, 1), RETENTION_MAX)


def to_settings(configs: Mapping[str, str], replicas: int) -> StreamSettings:
    """Validate all configs of a topic and return its settings. Raises KafkaError with INVALID_CONFIG.

    `replicas` is the topic's replication factor. `min.insync.replicas` must not exceed a majority of it.
    """
    for name, value in configs.items():
        config = _get_definition(name)
        if not config.accepts(value):
            raise _invalid(f"{name}={value[:QUOTED_LENGTH_MAX]}, must be {config.requirement}")
    in_sync = int(value_of(configs, MIN_IN_SYNC))
    majority = replicas // 2 + 1
    if in_sync > majority:
        raise _invalid(f"{MIN_IN_SYNC}={in_sync}, must be 1 to {majority}: a majority of replicas holds each record")
    if int(value_of(configs, MIN_LAG)) > int(value_of(configs, MAX_LAG)):
        raise _invalid(f"{MIN_LAG} must not exceed {MAX_LAG}")
    settings = StreamSettings(compacted="compact" in cleanup_policies(configs))
    settings.configs.extend(StreamConfig(name=name, value=value) for name, value in sorted(configs.items()))
    if "delete" in cleanup_policies(configs):
        settings.kept_ms = _retention_limit(configs, RETENTION_MS)
        settings.kept_bytes = _retention_limit(configs, RETENTION_BYTES)
    return settings


def apply_changes(configs: Mapping[str, str], changes: Sequence[ConfigChange]) -> dict[str, str]:
    """Return `configs` after the changes of a request. A change without an operation sets its config.

    Raises KafkaError for an unknown config, an invalid operation or a null value. `to_settings` validates the values.
    """
    result = dict(configs)
    for change in changes:
        name = change.name
        operation = getattr(change, "config_operation", Operation.SET)
        config = _get_definition(name)
        if operation not in tuple(Operation):
            raise KafkaError(ErrorCode.invalid_request, f"{name}: config_operation {operation}, must be 0 to 3")
        if operation == Operation.DELETE:
            result.pop(name, None)
        elif change.value is None:
            raise _invalid(f"{name} must not be null")
        elif operation == Operation.SET:
            result[name] = change.value.strip()
        elif config.type != ConfigType.LIST:
            raise _invalid(f"cannot {Operation(operation).name} {name}, because it is not a list")
        else:
            result[name] = _edit_list(value_of(result, name), Operation(operation), change.value)
    return result


def _edit_list(value: str, operation: Operation, operand: str) -> str:
    """Append the items of `operand` to a comma-separated list, or subtract them from it.

    Appending removes duplicates.
    """
    items = _split_list(value)
    operands = _split_list(operand)
    if operation is Operation.APPEND:
        return ",".join(dict.fromkeys(items + operands))
    return ",".join(item for item in items if item not in operands)


def _get_definition(name: str) -> Config:
    """Return the definition of a config, or raise KafkaError if it is not supported."""
    if name not in TOPIC_CONFIGS:
        raise _invalid(
            f"{name[:QUOTED_LENGTH_MAX]} is not a supported topic config; DescribeConfigs lists those that are"
        )
    return TOPIC_CONFIGS[name]


def _invalid(message: str) -> KafkaError:
    return KafkaError(ErrorCode.invalid_config, message)
