"""MongoDB's messages and query language.

Only MongoError escapes from the parsers and from evaluation. An index plan contains every document that matches.
"""

import datetime
from contextlib import suppress

import bson
from bson import json_util

from tenfold.extensions.mongodb.engine import planner, searches
from tenfold.extensions.mongodb.engine.indexes import Index, parse_specification
from tenfold.extensions.mongodb.engine.language import dates, geometry, values
from tenfold.extensions.mongodb.engine.language.collations import Collating, parse_collation
from tenfold.extensions.mongodb.engine.language.errors import MongoError
from tenfold.extensions.mongodb.engine.language.expressions import SPECIAL_FORMS
from tenfold.extensions.mongodb.engine.language.filters import OPERATORS, compile_filter
from tenfold.extensions.mongodb.engine.language.functions import FUNCTIONS
from tenfold.extensions.mongodb.engine.language.modifiers import MODIFIERS
from tenfold.extensions.mongodb.engine.language.projections import Projection
from tenfold.extensions.mongodb.engine.language.updates import Update
from tenfold.extensions.mongodb.protocols.mongodb import wire

INPUT_BYTES_MAX = 512
DICTIONARY = [
    *(f'"{name}"'.encode() for name in (*OPERATORS, *MODIFIERS, *FUNCTIONS, *SPECIAL_FORMS, "$or", "$expr", "$each")),
    *(b'"$a"', b'"$b.c"', b'"$d"', b".$", b".$[]", b".0", b"[]", b"{}", b"null", b"1e999", b"-1", b"NaN"),
    *(f'"{name}"'.encode() for name in (*geometry.NEAR_FIELDS, *geometry.NESTING, *dates.UNIT_MS, *dates.UNIT_MONTHS)),
    b'{"$numberDecimal":"1E+6000"}',
]
DOCUMENT = bson.encode(
    {"_id": 1, "a": 2, "b": [{"c": 1}, {"c": [2.5, "x"]}, None], "d": datetime.datetime(2020, 1, 1), "p": [1, 2]}
)
INDEXES = [Index(1, {"key": key}, is_multikey=True) for key in ({"b.c": 1, "a": -1}, {"b": -1})]
INDEXES += [
    Index(2, parse_specification({"key": key, "name": "i"}), is_multikey=True)
    for key in ({"p": "2d"}, {"p": "2dsphere"}, {"$**": "text"})
]


def seeds():
    """Return messages, and JSON arrays of a filter, an update and a projection, which mutate into more valid ones."""
    command = bson.encode({"insert": "c", "$db": "test"})
    sequence = b"documents\0" + DOCUMENT
    return [
        bytes(5) + command + b"\1" + (len(sequence) + 4).to_bytes(4, "little") + sequence,
        bytes(4) + b"admin.$cmd\0" + bytes(8) + bson.encode({"isMaster": 1}),
        b'[{"b.c":{"$gte":1,"$lt":3},"a":{"$in":[2,null]}},{"$inc":{"b.$.c":1},"$rename":{"a":"e"}},{"b.$":1}]',
        b'[{"b":{"$elemMatch":{"c":{"$regex":"^x"}}}},{"$push":{"b":{"$each":[1],"$sort":1}}},{"b":{"$slice":1}}]',
        b'[{"$expr":{"$gt":[{"$add":["$d",1]},"$a"]}},[{"$set":{"e":{"$round":["$a",1]}}}],{"e":{"$mod":["$a",2]}}]',
        b'[{"p":{"$near":{"$geometry":{"type":"Point","coordinates":[1,2.1]},"$maxDistance":20000}}},{},{}]',
        b'[{"p":{"$geoWithin":{"$geometry":{"type":"Polygon","coordinates":[[[0,0],[5,0],[0,9],[0,0]]]}}}},{},{}]',
        b'[{"p":{"$geoWithin":{"$centerSphere":[[179,80],2]}},"b":{"$geoWithin":{"$box":[[0,0],[1,1]]}}},{},{}]',
        b'[{"$text":{"$search":"x -y","$language":"en"}},{},{"s":{"$meta":"textScore"}}]',
        b'[{"b.c":"X","$comment":{"locale":"en","strength":2}},{},{"e":{"$convert":{"input":"1e9","to":19}}}]',
        b'[{},{},{"e":{"$dateAdd":{"startDate":"$d","unit":"day","amount":9,"timezone":"Europe/Oslo"}}}]',
        b'[{},{},{"e":{"$dateTrunc":{"date":{"$dateFromParts":{"year":1,"day":9}},"unit":"week","binSize":2}}}]',
        b'[{},{},{"e":{"$dateFromString":{"dateString":"2020-1-2","format":"%Y-%m-%d","timezone":"+01"}}}]',
    ]


def check_plans(query):
    document = values.decode(DOCUMENT)
    query, search = searches.split_search(query)
    matches = compile_filter(query)(document)
    conditions = planner.collect_conditions(query)
    if search is not None:
        bound = searches.bind_search(search, INDEXES, ring=None)
        matches &= bound.score(document) is not None
        conditions |= bound.conditions
    for index in INDEXES:
        ranges = planner.plan_index(index, conditions, []).ranges
        keys = [key + bytes(8) for key in index.keys_of(document).values_by_key]
        assert not matches or any(start <= key < end for key in keys for start, end in ranges)


def check(data):
    for opcode in (wire.OP_MSG, wire.OP_QUERY):
        with suppress(MongoError):
            wire.parse_request(opcode, b"", data)
    try:
        query, update, projection = json_util.loads(data)
        request = values.decode_checked(bson.encode({"query": query, "update": update, "projection": projection}))
    except Exception:  # The driver would not have sent it.
        return
    query, update, projection = request.values()
    if type(query) is not dict:
        return
    try:
        with Collating(parse_collation(query.get("$comment"))):  # The comment doubles as the collation.
            check_plans(query)
    except MongoError:
        return
    if type(update) in (dict, list):
        with suppress(MongoError):
            values.encode(Update(query, update, []).apply(values.decode(DOCUMENT)))
        with suppress(MongoError):
            values.encode(Update(query, update, []).build_upsert())
    if type(projection) is dict:
        with suppress(MongoError):
            values.encode(Projection(projection, query=query)(values.decode(DOCUMENT)))
