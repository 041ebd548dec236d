"""Commands for the differential test on default collations, validators, views, renames and the stages that write."""

from bson import Decimal128, Int64, Regex

from tests.extensions.mongodb.protocols.written import (
    ORDERS,
    aggregate,
    delete,
    drop_index,
    find,
    index,
    insert,
    modify,
    update,
)

LIST = {"listCollections": 1}
LIST_INDEXES = {"listIndexes": "c"}
IGNORE_CASE = {"locale": "en", "strength": 2}
SIMPLE = {"locale": "simple"}


def on(name, command):
    """Return a command for another collection."""
    return command | {next(iter(command)): name}


def create(name="c", **options):
    return {"create": name, **options}


def alter(name="c", **options):
    return {"collMod": name, **options}


def rename(source, target, **options):
    return {"renameCollection": f"test.{source}", "to": f"test.{target}", **options}


NAMES = ["ada", "Bob", "ADA", "Éva", "bob", "eva", "a-b", "a b", "Äb", "af"]
COLLATED_READS = [
    find({"name": "Ada"}),
    find({"name": {"$gt": "b"}}, sort={"name": -1, "_id": 1}, batchSize=2),
    {"count": "c", "query": {"name": {"$in": ["BOB"]}}},
    aggregate({"$group": {"_id": "$name", "n": {"$sum": 1}}}, {"$sort": {"_id": 1}}, {"$unset": "_id"}),
    aggregate({"$lookup": {"from": "other", "localField": "name", "foreignField": "name", "as": "same"}}),
    on("other", aggregate({"$lookup": {"from": "c", "localField": "name", "foreignField": "name", "as": "same"}})),
    {"distinct": "c", "key": "_id", "query": {"name": "bob"}},
]
DEFAULT_COLLATION = [
    *(create(collation=collation) for collation in ({"locale": "x"}, IGNORE_CASE, IGNORE_CASE, {"locale": "fr"})),
    create(),
    create("other", collation=SIMPLE),
    LIST,
    insert(*({"_id": number, "name": name} for number, name in enumerate(NAMES))),
    on("other", insert({"_id": 1, "name": "ada"})),
    *COLLATED_READS,
    *(command | {"collation": collation} for command in COLLATED_READS for collation in (SIMPLE, {})),
    *(
        find(sort={"name": 1, "_id": 1}, collation=collation)
        for collation in (
            {"locale": "de@collation=phonebook"},
            {"locale": "de@collation=foo"},
            *({"locale": "en", "alternate": "shifted", "maxVariable": group} for group in ("space", "punct", "x")),
        )
    ),
    index({"name": 1}, unique=True),
    index({"name": 1}, "exact", unique=True, collation=SIMPLE),
    index({"name": 1}),
    *(index({"name": "text"}, "text", **options) for options in ({}, {"collation": SIMPLE})),
    *(index({"_id": 1}, "_id_", **options) for options in ({}, {"collation": SIMPLE})),
    LIST_INDEXES,
    *COLLATED_READS,
    insert({"_id": "key", "name": "x"}, {"_id": "KEY", "name": "y"}),
    find({"_id": "Key"}),
    update({"name": "BOB"}, {"$addToSet": {"tags": {"$each": ["x", "X"]}}}, multi=True),
    update({"name": "BOB"}, {"$set": {"exact": True}}, collation=SIMPLE),
    update({"_id": "KEY"}, {"$set": {"n": 1}}, upsert=True),
    modify({"name": {"$lt": "B"}}, sort={"name": -1}, update={"$set": {"last": True}}),
    delete({"name": "EVA"}, 0),
]

VALUES = [
    1,
    2.5,
    Int64(6),
    Decimal128("0.3"),
    "",
    "abc",
    None,
    True,
    [],
    [1, "a"],
    [2, 2.0, 3],
    {},
    {"a": 1, "bb": "x"},
]
SCHEMAS = [
    *({"bsonType": names} for names in ("int", ["number", "null"], "foo")),
    *({"type": names} for names in ("boolean", ["array", "object"], "integer")),
    {"minimum": 1, "exclusiveMinimum": True, "maximum": 2.5, "multipleOf": 0.5},
    {"minLength": 1, "maxLength": 2, "pattern": "^(?!a)", "title": "Name", "description": "a short name"},
    {"enum": [1.0, None, {"bb": "x", "a": 1}], "bsonType": "int"},
    {"minItems": 1, "maxItems": 2, "uniqueItems": True, "items": {"bsonType": "int", "description": "item"}},
    *(
        {"items": [{"minimum": 2, "title": "first"}], "additionalItems": rest}
        for rest in (False, {"type": "string", "title": "rest"})
    ),
    {"required": ["z", "a", "c"], "minProperties": 1, "maxProperties": 1, "properties": {"a": {"type": "string"}}},
    *({"properties": {"a": {}}, "additionalProperties": rest} for rest in (False, {"type": "number", "title": "rest"})),
    *(
        {"patternProperties": {"^b": {"minLength": 2, "title": "b"}}, **rest}
        for rest in ({}, {"additionalProperties": False})
    ),
    {"dependencies": {"a": ["d", "c"], "bb": {"required": ["e"], "title": "with bb"}}},
    *({name: [{"type": "number", "title": "first"}, {"enum": [1, ""]}]} for name in ("allOf", "anyOf", "oneOf")),
    {"not": {"type": "string"}},
    *(
        {"foo": 1},
        {"$ref": "a"},
        {"format": "email"},
        {"required": []},
        {"required": "a"},
        {"minimum": "a"},
        {"enum": []},
    ),
    *(
        {"minLength": -1},
        {"exclusiveMinimum": True},
        {"properties": {"a": 1}},
        {"anyOf": []},
        {"title": 1},
        {"pattern": "("},
    ),
]
QUERIES = [
    *({"v": condition} for condition in (1, {"$gt": 1, "$lte": 3}, {"$ne": 1}, {"$in": [1, ""]}, {"$nin": [1, None]})),
    *({"v": condition} for condition in ({"$exists": True}, {"$exists": False}, {"$type": "string"}, Regex("^a"))),
    *(
        {"v": condition}
        for condition in ({"$regex": "B", "$options": "i"}, {"$mod": [2, 0]}, {"$size": 2}, {"$all": [2, 3]})
    ),
    *(
        {"v": condition}
        for condition in ({"$elemMatch": {"$gt": 2}}, {"$not": {"$gt": 1}}, {"$not": Regex("^a")}, {"$bitsAllSet": 2})
    ),
    *({name: [{"v": {"$type": "number"}}, {"v.a": 1, "_id": {"$gt": 0}}]} for name in ("$and", "$or", "$nor")),
    {"$expr": {"$gt": ["$v", 2]}},
    {"$jsonSchema": {"title": "Thing", "description": "a thing", "required": ["v"]}, "v": {"$ne": 1}},
    {"$nor": [{"$jsonSchema": {"required": ["v"]}}]},
    {"$foo": 1},
]
ALL_VALUES = insert({"_id": 0}, *({"_id": n, "v": value} for n, value in enumerate(VALUES, start=1)), ordered=False)
VALIDATOR_FORMS = [
    command
    for validator in (*({"$jsonSchema": {"properties": {"v": schema}}} for schema in SCHEMAS), *QUERIES)
    for command in ({"drop": "c"}, create(validator=validator), ALL_VALUES)
]
POSITIVE = {"n": {"$gt": 0}}
VALIDATOR_RULES = [
    alter(validator=POSITIVE),
    *(create(**options) for options in ({"validationLevel": "x"}, {"validationAction": "x"}, {"validator": 1})),
    *(create(validator=validator) for validator in (POSITIVE, POSITIVE, {"n": 1})),
    LIST,
    insert({"_id": 1, "n": 1}, {"_id": 1, "n": 0}, {"_id": 2, "n": 0}, ordered=False),
    insert({"_id": 2, "n": 0}, {"_id": 3, "n": 0}, bypassDocumentValidation=True),
    find({"$jsonSchema": {"properties": {"n": {"maximum": 0}}}}),
    *(
        command
        for options in (
            {},
            {"validationLevel": "moderate"},
            {"validationLevel": "off"},
            {"validationLevel": "strict", "validationAction": "warn"},
        )
        for command in (
            alter(**options),
            LIST,
            update({"_id": 2}, {"$inc": {"n": -1}}),
            update({"_id": 3}, {"$set": {"n": 0}}),
            update({"_id": 1}, {"n": -5}),
            update({"_id": 9}, {"$set": {"m": 1}}, upsert=True),
            modify({"_id": 1}, update=[{"$unset": "n"}]),
            update({"_id": 1}, {"$set": {"n": 1}}),
        )
    ),
    alter(validator={"$expr": {"$lt": ["$at", "$$NOW"]}}, validationAction="error"),
    update({"_id": 1}, {"$set": {"at": 1}}),
    modify({"_id": 1}, update={"$set": {"at": Regex("a")}}, bypassDocumentValidation=True),
    alter(validator={"$foo": 1}),
    alter(validator={}, changeStreamPreAndPostImages={"enabled": True}),
    LIST,
    insert({"_id": 10}),
    create("other", collation=IGNORE_CASE, validator={"name": "ada"}, validationLevel="moderate"),
    on("other", insert({"_id": 1, "name": "ADA"}, {"_id": 2, "name": "bob"})),
    index({"n": 1}, hidden=True),
    index({"ends": 1}, "ttl", expireAfterSeconds=100),
    find(hint="i"),
    *(
        alter(index=changes)
        for changes in (
            {"name": "i", "hidden": False},
            {"keyPattern": {"ends": 1}, "expireAfterSeconds": 200},
            {"name": "ttl", "hidden": True},
            {"name": "i", "expireAfterSeconds": 5},
            *(
                {"name": "i", "expireAfterSeconds": -1},
                {"name": "no", "hidden": True},
                {"name": "_id_", "hidden": True},
                {"name": "i"},
            ),
        )
    ),
    find(hint="i"),
    LIST_INDEXES,
    drop_index("ttl"),
]

LARGE = [{"$match": {"total": {"$gt": 10}}}, {"$project": {"who": 1, "total": 1, "items": 1}}]
VIEW_READS = [
    find(),
    find({"total": {"$lt": 20}}, projection={"who": 1}),
    find(sort={"total": -1}, skip=1, limit=1),
    find(batchSize=1, hint="_id_"),
    {"distinct": "c", "key": "who", "query": {"_id": {"$ne": 2}}},
    find({"who": "ADA"}),
    find(collation={"locale": "fr"}),
    {"count": "c"},
    {"count": "c", "query": {"who": "Ada"}, "limit": 1},
    {"distinct": "c", "key": "items.sku", "query": {"items.n": 2}},
    aggregate({"$match": {"who": "Ada"}}, {"$group": {"_id": 1, "n": {"$sum": 1}}}),
    aggregate({"$sort": {"total": -1}}, {"$limit": 1}),
]
VIEWS = [
    insert(*ORDERS),
    *(create("v", viewOn="c", pipeline=pipeline) for pipeline in ([{"$foo": 1}], 1, LARGE, LARGE, [])),
    create("nested", viewOn="v", pipeline=[{"$set": {"more": 1}}]),
    create("cased", viewOn="c", collation=IGNORE_CASE),
    create("empty", viewOn="missing", pipeline=[]),
    *(create("bad", **options) for options in ({"pipeline": LARGE}, {"viewOn": "bad"}, {"viewOn": "cased"})),
    create("bad", viewOn="c", pipeline=[{"$lookup": {"from": "bad", "pipeline": [], "as": "a"}}]),
    create("c", viewOn="missing"),
    create("v"),
    LIST,
    LIST | {"nameOnly": True, "filter": {"type": "view"}},
    *(on(name, command) for name in ("v", "nested", "cased", "empty") for command in VIEW_READS),
    *(
        aggregate({"$lookup": {"from": name, "localField": "who", "foreignField": "who", "as": "a"}})
        for name in ("nested", "cased")
    ),
    aggregate({"$unionWith": "v"}),
    aggregate(
        {
            "$graphLookup": {
                "from": "v",
                "startWith": "$_id",
                "connectFromField": "x",
                "connectToField": "_id",
                "as": "a",
            }
        }
    ),
    *(
        on("v", command)
        for command in (
            insert({}),
            update({}, {"a": 1}),
            delete({}, 0),
            modify({}, remove=True),
            index({"a": 1}),
            LIST_INDEXES,
            drop_index("*"),
            alter(validator={}),
            aggregate({"$changeStream": {}}),
        )
    ),
    rename("v", "w"),
    rename("c", "v", dropTarget=True),
    alter("v", viewOn="nested", pipeline=[]),
    alter("v", viewOn="c", pipeline=[{"$limit": 1}]),
    alter(viewOn="v", pipeline=[]),
    on("nested", find()),
    {"dbStats": 1},
    {"drop": "v"},
    on("nested", find()),
    LIST,
]


def merge(*stages, **options):
    return aggregate(*stages, {"$merge": {"into": "other", **options}}, collation=SIMPLE)


def then_read(name, *commands):
    return [step for command in commands for step in (command, on(name, find()))]


MOVES = [
    rename("c", "other"),
    create(collation=IGNORE_CASE, validator={"who": {"$exists": True}}),
    index({"total": 1}, unique=True),
    insert(*ORDERS),
    insert({"_id": 0}, bypassDocumentValidation=True),
    create("taken"),
    *(rename("c", target) for target in ("c", "taken", "other")),
    LIST,
    on("other", LIST_INDEXES),
    on("other", find({"who": "ada"}, sort={})),
    on("other", insert({"_id": 4, "who": "x", "total": 7}, {"_id": 5}, ordered=False)),
    rename("other", "taken", dropTarget=True),
    rename("taken", "c", dropTarget=True),
    LIST,
    {"dbStats": 1},
    {"collStats": "c"},
    *then_read("other", aggregate({"$project": {"total": 1}}, {"$out": "other"})),
    on("other", index({"total": 1}, unique=True)),
    alter("other", validator={"total": {"$ne": 5}}),
    *then_read(
        "other",
        *(aggregate({"$project": {"total": {"$literal": total}}}, {"$out": "other"}) for total in (1, 5)),
        aggregate(
            {"$match": {"_id": 2}},
            {"$set": {"total": 5}},
            {"$out": {"db": "test", "coll": "other"}},
            bypassDocumentValidation=True,
        ),
        aggregate({"$match": {"_id": 9}}, {"$out": "other"}),
        merge({"$match": {"_id": 1}}, {"$project": {"total": 1, "first": "yes"}}),
        merge({"$match": {"_id": {"$in": [1, 2]}}}, {"$project": {"who": 1, "total": 1}}, whenMatched="keepExisting"),
        merge({"$project": {"at": 1}}, whenNotMatched="discard"),
        merge({"$match": {"_id": 2}}, {"$project": {"total": 1}}, whenMatched="replace"),
        merge({"$match": {"_id": 2}}, whenMatched="fail"),
        merge({"$match": {"_id": 3}}, whenNotMatched="fail"),
        merge({"$match": {"_id": {"$gt": 1}}}, whenMatched=[{"$set": {"total": {"$add": ["$total", "$$new.total"]}}}]),
        merge({"$match": {"_id": 1}}, let={"k": "$who"}, whenMatched=[{"$set": {"k": "$$k"}}]),
        merge({"$match": {"_id": 1}}, {"$project": {"_id": 0, "total": 1, "by": "total"}}, on="total"),
        merge({"$match": {"_id": 1}}, {"$set": {"total": 5}}),
        *(
            merge(**options)
            for options in ({"on": "who"}, {"whenMatched": "x"}, {"whenMatched": "fail", "whenNotMatched": "fail"})
        ),
    ),
    on("other", LIST_INDEXES),
    aggregate({"$out": "other"}, {"$limit": 1}),
    aggregate({"$merge": "other"}),
    *then_read("new", aggregate({"$merge": "new"})),
    *then_read("c", aggregate({"$match": {"who": "ADA"}}, {"$out": "c"})),
]

# Each command has every option that MongoDB's manual gives a default, at that default.
INDEX_DEFAULTS = {"unique": False, "sparse": False, "hidden": False, "background": False, "v": 2}
STATEMENT_DEFAULTS = {"collation": SIMPLE, "hint": {}}
WRITE_DEFAULTS = {"ordered": True, "bypassDocumentValidation": False, "writeConcern": {"w": "majority", "wtimeout": 0}}
READ_DEFAULTS = {"collation": SIMPLE, "hint": {}, "maxTimeMS": 0, "readConcern": {"level": "local"}, "comment": ""}
FIND_FLAGS = "singleBatch returnKey showRecordId tailable awaitData oplogReplay noCursorTimeout allowPartialResults"
FIND_DEFAULTS = dict.fromkeys(FIND_FLAGS.split(), False) | {"min": {}, "max": {}, "let": {}, "skip": 0, "limit": 0}
POINT = {"type": "Point", "coordinates": [1, 2], "crs": {"type": "name", "properties": {"name": "EPSG:4326"}}}
AT_DEFAULTS = [
    create(capped=False, validator={}, validationLevel="strict", validationAction="error", collation=SIMPLE),
    create("a", storageEngine={}, indexOptionDefaults={}, changeStreamPreAndPostImages={"enabled": False}),
    create("b", clusteredIndex=False, idIndex={"v": 2, "key": {"_id": 1}, "name": "_id_"}),
    alter(dryRun=False, validator={}, validationLevel="strict", validationAction="error"),
    index({"a": 1}, "a", collation=SIMPLE, **INDEX_DEFAULTS) | {"commitQuorum": "votingMembers"},
    index({"b": "2d"}, "b", bits=26, min=-180.0, max=180.0) | {"ignoreUnknownIndexOptions": False},
    index({"c": "2dsphere"}, "c", **{"2dsphereIndexVersion": 3}),
    index({"d": "text"}, "d", weights={}, default_language="english", language_override="language", textIndexVersion=3),
    index(
        {"e": 1},
        "e",
        collation={
            "locale": "en",
            "caseLevel": False,
            "caseFirst": "off",
            "strength": 3,
            "numericOrdering": False,
            "alternate": "non-ignorable",
            "maxVariable": "punct",
            "normalization": False,
            "backwards": False,
            "version": "57.1",
        },
    ),
    on("a", LIST_INDEXES) | {"includeBuildUUIDs": False, "cursor": {}},
    insert({"_id": 1, "c": POINT, "d": "word"}, bypassEmptyTsReplacement=False, **WRITE_DEFAULTS),
    update({}, {"$set": {"a": 1}}, upsert=False, multi=False, arrayFilters=[], **STATEMENT_DEFAULTS)
    | WRITE_DEFAULTS
    | {"let": {}},
    {"delete": "c", "deletes": [{"q": {"_id": 2}, "limit": 0, **STATEMENT_DEFAULTS}], "ordered": True, "let": {}},
    modify(
        {},
        update={"$set": {"a": 2}},
        remove=False,
        new=False,
        upsert=False,
        fields={},
        sort={},
        let={},
        bypassDocumentValidation=False,
        **STATEMENT_DEFAULTS,
    ),
    find(projection={}, allowDiskUse=True, **FIND_DEFAULTS, **READ_DEFAULTS),
    find({"$text": {"$search": "word", "$language": "english", "$caseSensitive": False, "$diacriticSensitive": False}}),
    {"explain": find(**FIND_DEFAULTS), "verbosity": "allPlansExecution"},
    {"count": "c", "query": {}, "skip": 0, "limit": 0, **READ_DEFAULTS},
    {"distinct": "c", "key": "a", "query": {}, **READ_DEFAULTS},
    aggregate(allowDiskUse=True, bypassDocumentValidation=False, let={}, **READ_DEFAULTS),
    aggregate({"$unwind": {"path": "$a", "preserveNullAndEmptyArrays": False}}),
    aggregate(
        {
            "$geoNear": {
                "near": POINT,
                "key": "c",
                "distanceField": "m",
                "spherical": False,
                "query": {},
                "distanceMultiplier": 1,
            }
        }
    ),
    aggregate({"$merge": {"into": "b", "on": "_id", "whenMatched": "merge", "whenNotMatched": "insert"}}),
    LIST | {"nameOnly": False, "authorizedCollections": False, "filter": {"name": "none"}},
    {"dbStats": 1, "scale": 1, "freeStorage": 0},
    {"collStats": "c", "scale": 1, "verbose": False},
    {"serverStatus": 1, "repl": 1, "mirroredReads": 0},
    rename("a", "d", dropTarget=False, stayTemp=False),
]

# What mongorestore sends, and its faulty neighbours.
ID_INDEX = {"key": {"_id": 1}, "name": "_id_", "ns": "test.c"}
IGNORE_UNKNOWN = {"ignoreUnknownIndexOptions": True}
RESTORE = [
    create(idIndex=ID_INDEX | {"key": {"a": 1}}),
    create(idIndex=ID_INDEX | {"collation": IGNORE_CASE}),
    create(idIndex=ID_INDEX | {"sparse": True}),
    create(idIndex=ID_INDEX, viewOn="d"),
    create("d", idIndex=ID_INDEX, collation=IGNORE_CASE),
    create(idIndex=ID_INDEX | {"collation": IGNORE_CASE}, collation=IGNORE_CASE),
    index({"a": 1}, "a", ns="other.name"),
    index({"b": 1}, "b", unique=True, safe=True) | IGNORE_UNKNOWN,
    LIST_INDEXES,
    *(create(name, idIndex=ID_INDEX | {"v": 2}) for name in ("e", "f")),
    *(on(name, LIST_INDEXES) for name in ("d", "e", "f")),
    LIST,
]

SCRIPTS = {
    "restore": RESTORE,
    "default collation": DEFAULT_COLLATION,
    "validator forms": VALIDATOR_FORMS,
    "validator rules": VALIDATOR_RULES,
    "views": VIEWS,
    "moves": MOVES,
    "at defaults": AT_DEFAULTS,
}
