"""The catalogue of endpoint faults names exactly what the protocols serve, and refuses anything else."""

import re
from pathlib import Path

import pytest

from tenfold.cluster import extensions
from tenfold.cluster.errors import InvalidArgument
from tenfold.cluster.extensions import Part
from tenfold.cluster.faults.kinds import Kind
from tenfold.cluster.faults.rule import Rule
from tenfold.cluster.protocols import CATALOGUES
from tenfold.cluster.service_specs import SERVICE_SPECS
from tenfold.node.engines.cache.commands.table import PUBLIC
from tenfold.node.protocols.redis.dispatch import CONNECTION_COMMANDS
from tenfold.node.protocols.typed_grpc import rights as typed_rights
from tenfold.node.services import operation_names

REDIS_COMMANDS_WITHOUT_FAULTS = """AUTH CACHE CLIENT COMMAND CONFIG DISCARD HELLO INFO MONITOR MULTI PSUBSCRIBE PUBSUB
    PUNSUBSCRIBE QUIT RESET ROLE SELECT SSUBSCRIBE SUBSCRIBE SUNSUBSCRIBE UNSUBSCRIBE UNWATCH"""


def test_redis_has_every_command_that_does_not_manage_a_connection():
    served = {name.decode() for name in (*PUBLIC, *CONNECTION_COMMANDS)}
    assert CATALOGUES["redis"].operations.keys() == served - set(REDIS_COMMANDS_WITHOUT_FAULTS.split())
    for command in PUBLIC.values():
        assert CATALOGUES["redis"].operations[command.name].is_write == command.write


def test_the_native_protocol_has_the_operations_that_the_node_names():
    files = [Path(operation_names.__file__), *extensions.having(Part.ENGINE, "operation_names.py").values()]
    source = "".join(file.read_text() for file in files)
    named = set(re.findall(rf'"((?:{"|".join(SERVICE_SPECS)})\.\w+)"', source))
    named |= {action.operation for action in typed_rights.ACTIONS.values()}
    named |= {name for spec in SERVICE_SPECS.values() if spec.has_default_names for name in spec.writes + spec.reads}
    assert CATALOGUES["native"].operations.keys() == named | set(operation_names.KV_NAMES.values())


@pytest.mark.parametrize(
    ("kind", "fields", "message"),
    [
        (Kind.ERROR, {"protocol": "native", "op": "increment"}, "did you mean kv.increment?"),
        (Kind.ERROR, {"protocol": "redis", "op": "AUTH"}, "op: 'AUTH' is not an operation of redis that can fail"),
        (Kind.ERROR, {"protocol": "redis", "op": "GET", "writes_only": True}, "GET affects only reads"),
    ],
)
def test_a_rule_that_could_never_hit_is_refused(kind, fields, message):
    with pytest.raises(InvalidArgument, match=re.escape(message)):
        Rule(kind, **fields)
