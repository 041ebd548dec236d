"""Commands for the differential test that a generator would hardly find. Each list runs in order, on one collection."""

import datetime
import random

from bson import Binary, Code, DBRef, Decimal128, Int64, MaxKey, MinKey, ObjectId, Regex, Timestamp

DAY = datetime.datetime(2024, 2, 29, 13, 5, 9, 42_000)
ORDERS = [
    {"_id": 1, "who": "Ada", "total": 12.5, "at": DAY, "items": [{"sku": "a", "n": 1}, {"sku": "b", "n": 5}]},
    {"_id": 2, "who": "bob", "total": 7, "tags": ["x", "y", "z"], "items": [{"sku": "b", "n": 2}]},
    {"_id": 3, "who": "Ada", "total": Int64(30), "tags": [], "items": [], "address": {"city": "Oslo", "zip": "1"}},
]
ALL_TYPES = [
    *(MaxKey(), MinKey(), None, True, False, DAY, datetime.datetime(1900, 1, 1), Timestamp(1, 2), Timestamp(2, 1)),
    *(Regex("a", "i"), Regex("a"), Code("f"), ObjectId(b"a" * 12), b"zz", b"aaa", Binary(b"aa", 5), DBRef("c", 1)),
    *("", "a", "a\0", "a\0b", "ab", "é", "\U0001f600", {}, {"a": 1}, {"a": "x"}, {"b": 0}, {"a": 1, "b": 1}, [], [[]]),
    *(float("nan"), float("inf"), float("-inf"), -0.0, 5e-324, 0.1, 2.0**53, 2.0**63, Int64(2**53 + 1)),
    *(Int64(2**63 - 1), Int64(-(2**63)), Int64(-(2**53) - 1), Int64(-(2**53) - 3)),
    *map(Decimal128, ("0.1", "-0.1", "1E+400", "-1E+400", "1E-400", "-1E-400", "9007199254740992.5", "NaN")),
]


def find(query=None, **options):
    return {"find": "c", "filter": query or {}, "sort": {"_id": 1}, **options}


def insert(*documents, **options):
    return {"insert": "c", "documents": list(documents), **options}


def update(query, change, **options):
    return {"update": "c", "updates": [{"q": query, "u": change, **options}]}


def delete(query, limit):
    return {"delete": "c", "deletes": [{"q": query, "limit": limit}]}


def modify(query, **options):
    return {"findAndModify": "c", "query": query, **options}


def aggregate(*pipeline, **options):
    return {"aggregate": "c", "pipeline": list(pipeline), "cursor": {}, **options}


def compute(expression):
    return aggregate({"$match": {"_id": 1}}, {"$project": {"value": expression}})


def index(key, name="i", **options):
    return {"createIndexes": "c", "indexes": [{"key": key, "name": name, **options}]}


def drop_index(which):
    return {"dropIndexes": "c", "index": which}


ORDERING = [
    insert(*({"_id": number, "v": value} for number, value in enumerate(ALL_TYPES))),
    *(find(sort={"v": direction, "_id": 1}) for direction in (1, -1)),
    *(find({"v": {operator: value}}) for value in ALL_TYPES for operator in ("$eq", "$lt", "$gte")),
    index({"v": -1}),
    *(find({"v": {operator: value}}) for value in ALL_TYPES for operator in ("$eq", "$lte", "$gt")),
    update({}, {"$set": {"touched": True}}, multi=True),
]

FILTERS = [
    insert(*ORDERS),
    *map(find, ({"$foo": 1}, {"a": {"$foo": 1}}, {"$and": []}, {"$or": [1]}, {"a": {"$in": 1}}, {"a": {"$not": 1}})),
    *map(find, ({"a": {"$size": -1}}, {"a": {"$size": "x"}}, {"a": {"$mod": [0, 1]}}, {"a": {"$type": "foo"}})),
    *map(find, ({"a": {"$all": 1}}, {"a": {"$elemMatch": 1}}, {"a": {"$regex": "("}}, {"a": {"$options": "i"}})),
    *map(find, ({"a": {"$regex": "a", "$options": "q"}}, {"a": {"$regex": 1}}, {"a": {"$gt": 1, "b": 2}})),
    find({"who": Regex("^ A d # comment", "x"), "$comment": "hello"}),
    find({"who": {"$in": [Regex("^B", "i"), "nobody"]}}),
    find({"who": {"$not": Regex("^A")}}),
    find({"items": {"$all": [{"$elemMatch": {"n": {"$gt": 4}}}, {"$elemMatch": {"sku": "a"}}]}}),
    find({"items": {"$elemMatch": {"$or": [{"n": 5}, {"sku": "q"}]}}}),
    find({"$expr": {"$gt": ["$total", {"$multiply": ["$_id", 5]}]}}),
    find({"address": {"zip": "1", "city": "Oslo"}}),
    find(skip=1, limit=1),
    find(skip=-1),
    find(sort={"total": 2}),
    find(sort={"$natural": -1}),
    find(hint="nothing"),
    *(find(projection=fields) for fields in ({"a": 1, "b": 0}, {"b": 0, "a": 1}, {"a": 1, "a.b": 1}, {"_id": 0})),
    *(find(projection=fields) for fields in ({"_id": 1}, {"address": {"city": 1}}, {"x": "$who", "who": 1}, {"": 1})),
    *(find(projection={"tags": {"$slice": bounds}}) for bounds in (1, -2, [1, 1], [-2, 5])),
    find(projection={"tags": {"$slice": 1}, "who": 1}),
    find(projection={"items": {"$elemMatch": {"n": {"$gt": 1}}}, "who": 1}),
    find({"items.sku": "b"}, projection={"items.$": 1}),
    {"count": "c", "query": {"who": "Ada"}},
    {"count": "c", "skip": 1, "limit": 5},
    {"count": "missing"},
    {"distinct": "c", "key": "items.sku"},
    {"distinct": "c", "key": "tags", "query": {"who": "bob"}},
    {"find": "missing", "filter": {"$foo": 1}},
    {"nonsense": 1},
]

WRITES = [
    insert(*ORDERS),
    insert({"_id": 4}, {"_id": 1.0}, {"_id": 5}),
    insert({"_id": 6}, {"_id": Int64(2)}, {"x": 1, "_id": 7}, ordered=False),
    *(insert({"_id": value}) for value in ([1], Regex("a"), {"$a": 1}, None, {"a": 1})),
    *(update({"_id": 1}, change) for change in ({"$set": {"_id": 9}}, {"$set": {"_id": 1}}, {"$unset": {"_id": 1}})),
    *(
        update({"_id": 4}, change)
        for change in ({"_id": 9}, {"z": 1, "y": 2}, {"_id": 4, "z": 1, "y": 2}, {}, {"$set": {}})
    ),
    *(update({"_id": 4}, change) for change in ({"$foo": {"a": 1}}, {"$set": 1}, {"$set": {"a": 1}, "b": 1})),
    *(update({"_id": 4}, {"$set": {path: 1}}) for path in ("", "a..b", "$a", "a.$", "$[]", "q.$[]", "q.$[x]")),
    *(update({"_id": 4}, {operator: {"a": "x"}}) for operator in ("$inc", "$mul", "$pop", "$pullAll", "$bit")),
    update({"_id": 4}, {"$set": {"z": 1, "10": 1, "9": 1, "m": Int64(2**63 - 1)}, "$inc": {"b": 2**31 - 1}}),
    update({"_id": 4}, {"$inc": {"b": 1}, "$bit": {"z": {"or": 6, "xor": Int64(1)}}}),
    update({"_id": 4}, {"$inc": {"m": 1}}),
    update({}, {"a": 1}, multi=True),
    update({"items.sku": "b"}, {"$inc": {"items.$.n": 10}}, multi=True),
    update({"items": {"$elemMatch": {"sku": "b", "n": 15}}}, {"$set": {"items.$.done": True}}),
    update({"tags": "y"}, {"$unset": {"tags.$": 1}}),
    update({"_id": 1}, {"$mul": {"items.$[big].n": 2}}, arrayFilters=[{"big.n": {"$gt": 3}}]),
    update({"_id": 1}, {"$set": {"a": 1}}, arrayFilters=[{"unused": 1}]),
    update({"_id": 1}, {"$pull": {"items": {"sku": "a"}}}),
    update({"_id": 2}, {"$set": {"tags.5": "far"}}),
    update({"_id": 2}, [{"$set": {"double": {"$multiply": ["$total", 2]}}}, {"$unset": "items"}]),
    update({"_id": 2}, [{"$match": {}}]),
    # Each filter has one equality besides `_id`, because mongod inserts several in no fixed order.
    update({"_id": 19, "z": 1}, {"$setOnInsert": {"a": 1}}, upsert=True),
    update({"_id": 20, "k.j": {"$eq": 2}, "g": {"$gt": 1}}, {"$setOnInsert": {"a": 1}}, upsert=True),
    update({"_id": 21, "z": 1}, {"y": 1}, upsert=True),
    update({"_id": 22, "a": 1, "a.b": 1}, {"$set": {"y": 1}}, upsert=True),
    update({"_id": 23}, {"_id": 24}, upsert=True),
    update({"_id": 1, "who": "else"}, {"$set": {"a": 1}}, upsert=True),
    update({"$and": [{"_id": 25}, {"n": {"$in": [4]}}]}, {"$inc": {"n": 1}}, upsert=True, multi=True),
    modify({"who": "Ada"}, sort={"total": -1}, update={"$inc": {"total": 1}}, fields={"total": 1}),
    modify({"who": "Ada"}, sort={"total": 1}, update={"$inc": {"total": 1}}, new=True),
    *(modify({"_id": 30 + new}, update={"$set": {"a": 1}}, upsert=True, new=bool(new)) for new in (0, 1)),
    *(modify({"_id": number}, remove=True) for number in (30, 30)),
    modify({"_id": 99}, update={"$set": {"a": 1}}),
    modify({"_id": 1}, update={"$inc": {"who": 1}}),
    modify({"_id": 1}),
    modify({"_id": 1}, remove=True, new=True),
    delete({"who": "Ada"}, 1),
    delete({"_id": {"$gte": 20}}, 0),
    delete({"$foo": 1}, 0),
    delete({}, 2),
]

INDEXES = [
    {"listIndexes": "c"},
    drop_index("i"),
    insert(*ORDERS),
    index({"who": 1}, unique=True),
    index({"tags": 1, "items": 1}),
    index({"address.city": 1}, unique=True),
    *(index({"address.city": 1}, unique=True, sparse=True) for _ in range(2)),
    index({"address.city": 1}, "other", unique=True, sparse=True),
    index({"total": 1}),
    *(index(key, "bad") for key in ({}, {"a": 0}, {"$a": 1}, {"a": True})),
    index({"_id": 1}, "_id_"),
    index({"_id": 1}, "id", unique=True),
    index({"at": 1, "b": 1}, "ttl", expireAfterSeconds=5),
    index({"ends": 1}, "ttl", expireAfterSeconds=3600),
    index({"items.sku": 1, "items.n": -1}, "items", unique=True, partialFilterExpression={"total": {"$lt": 20}}),
    {"listIndexes": "c"},
    insert({"_id": 4, "address": {"city": "Oslo"}}),
    insert({"_id": 5, "total": 1, "items": [{"sku": "a", "n": 5}, {"sku": "a", "n": 5}]}),
    insert({"_id": 6, "total": 1, "items": [{"sku": "b", "n": 5.0}]}),
    insert({"_id": 7, "total": 99, "items": [{"sku": "b", "n": 5}]}),
    update({"_id": 7}, {"$set": {"total": 2}}),
    find({"items.sku": "b"}),
    find({"items.sku": "a", "items.n": 5, "total": {"$lt": 20}}),
    find({"address.city": None}),
    find(hint="i"),
    delete({"_id": 3}, 1),
    insert({"_id": 4, "address": {"city": "Oslo"}}),
    *map(drop_index, ("_id_", {"ends": 1}, "i", "*")),
    {"listIndexes": "c"},
    {"create": "c"},
    *({"drop": "c"} for _ in range(2)),
]

JOIN = {"from": "c", "as": "same"}
PIPELINES = [
    insert(*ORDERS),
    *map(aggregate, ({"$foo": 1}, {}, {"$limit": 0}, {"$skip": -1}, {"$sort": {}}, {"$match": 1}, {"$project": {}})),
    *map(aggregate, ({"$group": {}}, {"$group": {"_id": 1, "a": 1}}, {"$group": {"_id": 1, "a": {"$foo": 1}}})),
    *map(aggregate, ({"$unwind": "tags"}, {"$count": ""}, {"$count": "n"}, {"$sortByCount": "$who"}, {"$unset": 1})),
    aggregate({"$match": {"who": "Ada"}}, {"$group": {"_id": 1, "n": {"$sum": 1}}}),
    aggregate({"$match": {"who": "none"}}, {"$count": "n"}),
    aggregate({"$group": {"_id": {"w": "$who"}, "v": {"$avg": "$total"}, "n": {"$count": {}}}}, {"$sort": {"n": 1}}),
    aggregate({"$group": {"_id": None, "s": {"$addToSet": "$address"}, "m": {"$mergeObjects": "$address"}}}),
    aggregate({"$unwind": "$items"}, {"$replaceRoot": {"newRoot": "$items"}}, {"$sort": {"n": -1}}, {"$limit": 2}),
    aggregate({"$replaceWith": "$address"}),
    aggregate({"$sample": {"size": 2}}, {"$count": "n"}),
    aggregate({"$facet": {"page": [{"$skip": 1}, {"$limit": 1}], "all": [{"$count": "n"}]}}),
    aggregate({"$match": {"$expr": {"$eq": ["$who", "$$name"]}}}, let={"name": "bob"}),
    aggregate({"$lookup": JOIN | {"localField": "items.sku", "foreignField": "items.sku"}}),
    aggregate({"$lookup": JOIN | {"from": "missing", "localField": "a", "foreignField": "b"}}),
    aggregate({"$lookup": JOIN | {"localField": "who", "foreignField": "who", "pipeline": [{"$count": "n"}]}}),
    aggregate(
        {"$lookup": JOIN | {"let": {"t": "$total"}, "pipeline": [{"$match": {"$expr": {"$lt": ["$total", "$$t"]}}}]}}
    ),
    aggregate({"$lookup": JOIN}),
    *map(compute, ({"$foo": 1}, "$$nothing", "$", {"$size": [1, 2]}, {"$divide": ["$total", 0]}, "$$REMOVE")),
    *(compute({part: "$at"}) for part in ("$year", "$month", "$dayOfMonth", "$dayOfWeek", "$dayOfYear", "$hour")),
    *(compute({part: {"date": "$at"}}) for part in ("$minute", "$second", "$millisecond")),
    compute({"$dateToString": {"date": {"$add": ["$at", 86_400_000]}, "format": "%Y/%m/%d %H:%M:%S.%L %j%%"}}),
    *(compute({"$dateToString": {"date": date, "format": "$no", "onNull": 0}}) for date in ("$at", "$no")),
    compute({"$dateToString": {"date": "$no", "format": "$total"}}),
    compute({"$subtract": ["$at", {"$subtract": ["$at", 1500]}]}),
    *(compute({"$toString": value}) for value in ("$at", "$total", 3.0, True, ObjectId(b"a" * 12), Int64(7), None)),
    *(compute({name: value}) for name in ("$toInt", "$toLong", "$toDouble") for value in ("12", "x", 2.9, 1e12, True)),
    *(compute({"$toObjectId": text}) for text in ("ab" * 12, "x")),
    *(compute({name: [value, 1]}) for name in ("$round", "$trunc") for value in (2.25, -2.35, 7, Decimal128("1.05"))),
    *(compute({"$mod": operands}) for operands in ([-7, 3], [7.5, 2], [Int64(7), -2], ["$total", 0])),
    *map(compute, ({"$sqrt": 9}, {"$sqrt": -1}, {"$toUpper": "é$a"}, {"$toLower": "$who"}, {"$strLenCP": "éa"})),
    *map(compute, ({"$substrCP": ["$who", 1, 5]}, {"$split": ["a,b,", ","]}, {"$reverseArray": "$items.n"})),
    *(compute({"$arrayElemAt": ["$items", position]}) for position in (0, -1, 2, "x")),
    *(compute({"$slice": ["$items.n", *bounds]}) for bounds in ([1], [-1], [1, 3], [-9, 1], [1, 0])),
    compute({"$map": {"input": "$items", "as": "item", "in": {"$multiply": ["$$item.n", 2]}}}),
    compute({"$filter": {"input": "$items", "cond": {"$gt": ["$$this.n", 1]}}}),
    compute({"$reduce": {"input": "$items.sku", "initialValue": "", "in": {"$concat": ["$$value", "$$this"]}}}),
    compute({"$let": {"vars": {"t": "$total"}, "in": {"$mergeObjects": [{"t": "$$t"}, {"id": "$$ROOT._id"}]}}}),
    compute({"$switch": {"branches": [{"case": {"$lt": ["$total", 5]}, "then": "low"}], "default": "high"}}),
    compute({"$cond": {"if": {"$regexMatch": {"input": "$who", "regex": "^a", "options": "i"}}, "then": 1, "else": 2}}),
]

UNITS = ("year", "quarter", "month", "week", "day", "hour", "minute", "second", "millisecond", "age", None)
CONVERSIONS = [
    insert(*ORDERS),
    *(
        compute({"$dateTrunc": {"date": date, "unit": unit}})
        for date in ("$at", datetime.datetime(1969, 12, 31, 1, 2, 3), ObjectId(b"a" * 12))
        for unit in UNITS
    ),
    *(
        compute({"$toDate": value})
        for value in ("$at", "$total", "$_id", "$who", "$no", Int64(-5), ObjectId(b"a" * 12))
    ),
    *(compute({"$toDate": text}) for text in ("2024-02-29", "2024-02-29T01:02:03.456Z", "2024-02-29 01:02:03+02:00")),
    *(compute({"$trim": {"input": value}}) for value in (" \0a b\u2003\n", "$total", "$no")),
    *(compute({"$trim": {"input": "$who", "chars": characters}}) for characters in ("aA", "", None, 1)),
    *(
        compute({"$substr": ["éab", *bounds]})
        for bounds in ([0, 2], [2, -1], [0, 1], [9, 1], [-1, 1], ["x", 1], [1, ""])
    ),
    *(compute({"$substrBytes": [value, 0, 4]}) for value in ("$at", "$no", "$items")),
    *(
        compute({name: arrays})
        for name in ("$setUnion", "$setIntersection", "$setDifference")
        for arrays in ([[7, 5, 2, 7, "x"], "$items.n"], ["$items", "$no"], ["$who", []], ["$items", "$who"], [[], []])
    ),
    *(compute({"$objectToArray": value}) for value in ("$$ROOT", "$who", "$no")),
    *(
        compute({"$arrayToObject": [value]})
        for value in ({"$objectToArray": "$$ROOT"}, [["a", 1], ["b", 2], ["a", 3]], [], "$who", "$items.n", "$no")
    ),
]

ZONES = ("UTC", "America/New_York", "Asia/Kolkata", "-03:30")
UNITS = ("year", "quarter", "month", "week", "day", "hour", "minute", "second", "millisecond")
MOMENTS = [  # at the ends of months and years, and around New York's changes of the clock
    datetime.datetime.fromisoformat(text)
    for text in (
        *("2024-01-31T23:30", "2021-01-01T02:00:01.5", "2024-03-09T07:30", "2024-03-10T07:30"),
        *("2024-11-02T05:30", "2024-11-03T06:30", "2024-11-04T06:30", "1995-06-15T12:00"),
    )
]


def compute_all(expression):
    return aggregate({"$sort": {"_id": 1}}, {"$project": {"value": expression}})


def date_expressions(zone):
    date, start = {"date": "$at", "timezone": zone}, {"startDate": "$at", "timezone": zone}
    yield [{part: date} for part in ("$year", "$hour", "$dayOfWeek", "$week", "$isoWeek", "$isoDayOfWeek")]
    yield {"$isoWeekYear": date}
    yield {"$dateToString": date}
    yield {"$dateToString": date | {"format": "%Y-%m-%d %H:%M:%S.%L %z %Z %j %w %u %U %V %G %b %B %%"}}
    yield [{"$dateToParts": date}, {"$dateToParts": date | {"iso8601": True}}]
    yield {"$dateFromParts": {"year": 2024, "month": 14, "day": "$_id", "hour": -3, "timezone": zone}}
    yield {"$dateFromParts": {"isoWeekYear": 2021, "isoWeek": "$_id", "isoDayOfWeek": 3, "timezone": zone}}
    for text in ("2024-03-10T02:30:00", "2024-11-03 01:30", "2024-07-01", "2024-07-01T10:00:00Z", "soon", 5, None):
        yield {"$dateFromString": {"dateString": text, "timezone": zone, "onError": "error", "onNull": "null"}}
    yield {"$dateFromString": {"dateString": "15.06.2018 07:05", "format": "%d.%m.%Y %H:%M", "timezone": zone}}
    yield {"$dateTrunc": date | {"unit": "week", "startOfWeek": "Mon"}}
    for unit in UNITS:
        yield from ({"$dateTrunc": date | {"unit": unit, "binSize": size}} for size in (1, 5))
        yield from ({name: start | {"unit": unit, "amount": 1}} for name in ("$dateAdd", "$dateSubtract"))
        yield {"$dateDiff": start | {"endDate": DAY, "unit": unit}}


DATES = [
    insert(*({"_id": number, "at": moment} for number, moment in enumerate(MOMENTS))),
    *(compute_all(expression) for zone in ZONES for expression in date_expressions(zone)),
    *(compute({"$hour": {"date": "$at", "timezone": zone}}) for zone in ("Mars/Base", "../UTC", "Europe", 5, None)),
    *(compute({"$dateAdd": {"startDate": "$at", "unit": "day", "amount": amount}}) for amount in (1.5, None, "1")),
]
CONVERTED = ("12", "1.5", " 1", "x", "", "2024-02-03", "a" * 24, 2.5, 7, Int64(2**40), True, None, DAY, [1], {"a": 1})
CONVERT = [
    insert(*({"_id": number, "v": value} for number, value in enumerate((*CONVERTED, Decimal128("2.50"))))),
    *(
        compute_all({"$convert": {"input": "$v", "to": target, "onError": "error", "onNull": "null"}})
        for target in ("int", "long", "double", "decimal", "bool", "objectId", "date", 16, 1.0, "nothing", None)
    ),
    compute_all({"$convert": {"input": "$v", "to": "int"}}),
    *(compute({name: {"input": " a "}}) for name in ("$ltrim", "$rtrim")),
]

NAMES = ("ann", "Ann", "ÄNN", "änn", "Bob", "bob", "zoe", "a10", "a9", "a-nn", "Straße", "STRASSE", 5, ["ANN", "x"])
IGNORE_CASE = {"locale": "en", "strength": 2}
COLLATIONS = (
    *({"locale": "en", "strength": strength} for strength in (1, 2, 3)),
    *({"locale": locale} for locale in ("sv", "simple", "nowhere")),
    {"locale": "en_US", "numericOrdering": True, "caseFirst": "upper"},
    {"locale": "de", "strength": 1, "caseLevel": True, "alternate": "shifted"},
)
COLLATED_READS = [
    command | {"collation": collation}
    for collation in COLLATIONS
    for command in (
        *(find({"v": value}) for value in ("ANN", {"$gt": "b"}, {"$in": ["strasse", 5]}, Regex("^A"), {"$ne": "BOB"})),
        find(sort={"v": 1, "_id": 1}, batchSize=2),
        aggregate({"$sort": {"_id": 1}}, {"$set": {"is": {"$eq": ["$v", "BOB"]}}}, cursor={"batchSize": 1}),
        aggregate({"$group": {"_id": "$v", "n": {"$sum": "$_id"}}}, {"$unset": "_id"}, {"$sort": {"n": 1}}),
        {"count": "c", "query": {"v": "ann"}},
    )
]
COLLATED = [
    insert(*({"_id": number, "v": name} for number, name in enumerate(NAMES))),
    index({"v": 1, "_id": 1}, "plain"),
    *COLLATED_READS,
    drop_index("plain"),
    index({"v": 1, "_id": 1}, collation=IGNORE_CASE),
    *COLLATED_READS,
    index({"mail": 1}, "mail", unique=True, sparse=True, collation=IGNORE_CASE),
    insert({"_id": "a", "mail": "a@x"}, {"_id": "A", "mail": "b@x"}, {"_id": 50, "mail": "A@X"}),
    find({"_id": "a"}, collation=IGNORE_CASE),
    update({"v": "BOB"}, {"$set": {"v": "bOb"}}, multi=True, collation=IGNORE_CASE),
    update({"v": "X"}, {"$addToSet": {"v": "ann"}}, collation=IGNORE_CASE),
    modify({"v": "X"}, update={"$pull": {"v": "ann"}}, collation=IGNORE_CASE),
    {"delete": "c", "deletes": [{"q": {"v": "ANN"}, "limit": 0, "collation": IGNORE_CASE}]},
]

SCORE = {"$meta": "textScore"}
ARTICLES = [
    {"_id": 1, "title": "Coffee", "body": "Baking a cake, and baking more cakes with Ann's coffee"},
    {"_id": 2, "title": "The Café shops", "body": ["coffee shop", "pre-market e_mail a@b.com 3.5"], "n": 1},
    {"_id": 3, "title": "Häuser", "body": "Die Kinder laufen", "language": "german"},
    {"_id": 4, "title": 5, "notes": [{"text": "running because they were late"}], "n": 1},
    {"_id": 5},
]
SEARCHES = (
    *("coffee", "bake cakes", "CAFE", "coffee -shop", '"coffee shop"', '"coffee shop" cake', 'coffee -"a cake"', "ann"),
    *("the", "because", "-coffee", "", "market", "pre-market", "e_mail", "mail", "com", "5", "haus", "runs", "german"),
)
TEXT_READS = [
    aggregate(
        {"$match": {"$text": {"$search": words}}},
        {"$project": {"score": {"$round": [SCORE, 9]}}},
        {"$sort": {"_id": 1}},
    )
    for words in SEARCHES
]
COFFEE = {"$text": {"$search": "coffee"}}
TEXT = [
    insert(*ARTICLES),
    find(COFFEE),
    index({"$**": "text"}),
    *TEXT_READS,
    drop_index("i"),
    *[index({"title": "text", "body": "text", "notes.text": "text"}, weights={"title": 10})] * 2,
    index({"other": "text"}, "second"),
    {"listIndexes": "c"},
    *TEXT_READS,
    find(COFFEE | {"n": 1}, projection={"score": SCORE}),
    find(COFFEE, sort={"score": SCORE}, projection={"title": 1}, limit=1),
    find({"$text": {"$search": "Kindern", "$language": "de"}}),
    find(projection={"score": SCORE}),
    aggregate({"$match": COFFEE}, {"$project": {"all": "$$ROOT"}}, {"$sort": {"score": SCORE}}),
    aggregate({"$match": COFFEE}, {"$count": "n"}),
    insert({"_id": 6, "title": "x", "language": "klingon"}),
    update(COFFEE, {"$set": {"title": "tea"}}, multi=True),
    delete({"$text": {"$search": "tea -cake"}}, 0),
]


def point(*coordinates):
    return {"type": "Point", "coordinates": list(coordinates)}


def polygon(*rings):
    return {"type": "Polygon", "coordinates": [[*ring, ring[0]] for ring in rings]}


def places():
    """Yield points around a city, around the antimeridian and around the north pole."""
    draw = random.Random(1).uniform
    for _ in range(20):
        yield from ([draw(9.9, 10.1), draw(59.9, 60.1)], [draw(0, 20), draw(50, 70)])
        yield from ([draw(-3, 3) % 360 - 180, draw(-3, 3)], [draw(-179, 179), draw(86, 90)])


CENTERS = ([10, 60], [179.9, 0], [0, 89])
AREA = polygon([[2, 55], [18, 55], [18, 65], [2, 65]], [[9.95, 59.95], [10.05, 59.95], [10, 60.1]])
GEO_WITHIN = [
    *(find({"at": {operator: {"$geometry": AREA}}}) for operator in ("$geoWithin", "$geoIntersects")),
    find({"at": {"$geoWithin": {"$geometry": polygon([[178, -2], [-178, -2], [-178, 2], [178, 2]])}}}),
    *(find({"at": {"$geoWithin": {"$centerSphere": [center, 0.04]}}}) for center in CENTERS),
    *(
        find({"xy": {"$geoWithin": region}})
        for region in ({"$box": [[5, 55], [10, 60]]}, {"$center": [[10, 60], 4]}, {"$polygon": CENTERS}, {"$box": 1})
    ),
]
GEOSPATIAL = [
    insert(*({"_id": n, "at": point(*xy), "xy": xy, "kind": n % 3} for n, xy in enumerate(places())), {"_id": -1}),
    *GEO_WITHIN,
    find({"at": {"$near": point(0, 0)}}),
    index({"at": "2dsphere", "kind": 1}),
    aggregate(
        {"$geoNear": {"near": point(10, 60), "distanceField": "km", "distanceMultiplier": 0.001, "query": {"kind": 1}}},
        {"$project": {"km": {"$round": ["$km", 4]}}},
    ),
    index({"xy": "2d"}, "flat"),
    *GEO_WITHIN,
    *(
        find({"at": {"$near": {"$geometry": point(*center), **limits}}, **rest}, sort={}, skip=1, limit=limit)
        for center in CENTERS
        for limits in ({}, {"$maxDistance": 300_000, "$minDistance": 4000}, {"$maxDistance": -1})
        for rest, limit in (({}, 100), ({"kind": 1}, 3))
    ),
    find({"xy": {"$near": [10, 60], "$maxDistance": 5}}, sort={}),
    find({"xy": {"$nearSphere": [10, 60], "$maxDistance": 0.1}}, sort={}),
    find({"at": {"$near": point(10, 60), "$maxDistance": 9000}}),
    aggregate({"$match": {"at": {"$near": point(0, 0)}}}),
    modify({"at": {"$near": point(10, 60)}}, update={"$set": {"at": point(0, 0)}}),
    insert({"_id": 100, "at": point(200, 0)}, {"_id": 101, "at": "here"}, {"_id": 102, "at": AREA}, ordered=False),
    *(find({"at": {"$geoIntersects": {"$geometry": point(*xy)}}}) for xy in ([5, 60], [10, 60], [10, 55.1], [0, 0])),
]

SCRIPTS = {
    "dates": DATES,
    "convert": CONVERT,
    "collations": COLLATED,
    "text": TEXT,
    "geospatial": GEOSPATIAL,
    "conversions": CONVERSIONS,
    "ordering": ORDERING,
    "filters": FILTERS,
    "writes": WRITES,
    "indexes": INDEXES,
    "pipelines": PIPELINES,
}
