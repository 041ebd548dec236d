"""Commands for the differential test on regular expressions, and on the less basic expressions and stages."""

import datetime

from bson import Decimal128, Int64, Regex, Timestamp

from tests.extensions.mongodb.protocols.written import DAY, ORDERS, aggregate, compute, find, insert, modify, update

TEXTS = [
    *(
        "",
        "\n",
        "a\n",
        "a\n\n",
        "a\nb",
        "a\nb\n",
        "Köln\n",
        "KÖLN",
        "Bonn",
        "aa",
        "abab",
        "a.b",
        "a b",
        "a\vb",
        "a\r\nb",
    ),
    *(
        "Passw0rd!",
        "password",
        "x{e}",
        "(a(b))",
        "12,345",
        "٣",
        "k",
        "é_",
        "a]",
        "a-c",
        "#x",
        "\t",
        "foo.bar@example.com",
    ),
]
PATTERNS = r"""
    ln$ ^a$ a$\n ^$ $^ (a$|b$) a\Z a\z \Aa b$ \n$ a\$ [$] ^.*$ a\sb a\Sb a\vb a\Rb a\hb a\Nb ^\w+$ ^\W ^\d+$ \bb ln\b
    é\B ^(?!Bonn) ^(?=.*\d)(?=.*[A-Z]).{8,}$ (?<=a)b (?<!a)b (?<![\w.])b ^(?!.*\.).*b (?=[\W_]) (?=[^\W\d])\w$
    (?=[^\S\n]) (a)\1 (ab)\g1 (ab)\g{-1} (?<x>a)\k<x> (?P<x>a)(?P=x) (?'x'a)\k{x} ^(\((?:[^()]|(?1))*\))$
    (?<x>ab)\g<x> (a)?(?(1)b|k) a++b (?>a+)a a*+a ^a{,1}$ ^a{2}(?=$) x{e}(?=) \Qa.b\E (?=\Qa.\E) (?=\Q(a \x{e9}(?=_)
    (?=\x61\142) (?=\cI) (?=\011) (?=\p{Lu}{2}) (?=\P{L}) \p{Lu}{2} [^\p{Ll}\d]n (?=[\p{Nd}]) (?=\pL_)
    (?=[[:upper:]][[:^alpha:]]) (?=[[:punct:]]$) (?=[]]) (?=a[\-]c) (?=[a-c]{4}) (?i)köln(?=) a(?i:B)(?=) (?-i:k)(?=)
    (?x)a\.b#[ (?s)a.b(?=) (?m)^b$ (?m)^$ a(?#note)b a\Kb (?|(a)|(b))\1 (*UCP)^\w+$ (*UCP)\d (*UTF)ö a(*SKIP)(*F)|b
    (?=[^a]) (?=\#) ( (?=a [a (?=)\y (a)\2 a** (?=[[:foo:]]) (?=[z-a]) \u00e9 (?=\x{110000})
    """
REGEXES = [
    insert(*({"_id": number, "v": text} for number, text in enumerate(TEXTS))),
    *(
        {"distinct": "c", "key": "v", "query": {"v": {"$regex": pattern, "$options": flags}}}
        for pattern in PATTERNS.split()
        for flags in ("", "im")
    ),
    find({"v": Regex("(?= a [ ] b ) # not [closed", "x")}),
    find({"v": {"$not": Regex("^(?=a)", "s")}}),
    *(
        aggregate({"$project": {"found": {operator: {"input": "$v", "regex": pattern}}}})
        for operator in ("$regexMatch", "$regexFind", "$regexFindAll")
        for pattern in (Regex("(a)|(L)", "i"), "b*", r"\w(?=\n?$)", None)
    ),
    *(
        compute({"$regexFind": {"input": text, "regex": pattern}})
        for text, pattern in (("$no", "a"), (1, "a"), ("a", 1))
    ),
]

NUMBERS = (0, 1, -1, 2, -3, 31, 64, Int64(2), 0.5, -2.0, 1e300, float("inf"), float("nan"), None, "x")
UNARY = "$exp $ln $log10 $sin $cos $tan $asin $acos $atan $sinh $cosh $tanh $asinh $acosh $atanh $bitNot"


def each(expression):
    """Return one command for each document, so that an error for one does not hide the results for the others."""
    return (aggregate({"$match": {"_id": n}}, {"$project": {"value": expression}}) for n in range(len(NUMBERS)))


NUMERIC = [
    insert(*({"_id": number, "v": value} for number, value in enumerate(NUMBERS))),
    *(command for name in UNARY.split() for command in each({name: "$v"})),
    *(command for other in (0, -1, 2, Int64(3), 0.5, -2.0) for command in each({"$pow": ["$v", other]})),
    *(command for other in (0, -1, 2, -2.0) for command in each({"$pow": [other, "$v"]})),
    *(command for name in ("$log", "$atan2", "$bitAnd", "$bitOr", "$bitXor") for command in each({name: ["$v", 6]})),
    *each({"$log": [8, "$v"]}),
    *each({"$range": [0, 5, "$v"]}),
    *(compute({name: 180}) for name in ("$degreesToRadians", "$radiansToDegrees")),
    *(compute({"$round": [{name: Decimal128("2.5")}, 20]}) for name in ("$exp", "$ln", "$log10")),
    *(compute({"$round": [{name: [Decimal128("2.5"), 2]}, 20]}) for name in ("$pow", "$log")),
    *(
        find({"v": {name: mask}})
        for name in ("$bitsAllSet", "$bitsAllClear", "$bitsAnySet", "$bitsAnyClear")
        for mask in (3, [1, 200], b"\x06", [], -1, "x")
    ),
    *(find({"$sampleRate": rate}) for rate in (0, 1, 2)),
    compute({"$lt": [{"$rand": {}}, 1]}),
]

MIXED = [3, "a", None, 1.5, [2], {"b": 1}, 3.0, -1]
EXPRESSIONS = [
    insert(*ORDERS),
    *(
        compute({name: {"input": text, "find": old, "replacement": new}})
        for name in ("$replaceOne", "$replaceAll")
        for text, old, new in (
            ("banana", "an", "é"),
            ("ab", "", "-"),
            ("$no", "a", "b"),
            (1, "a", "b"),
            (None, 1, "b"),
            ("a", "a", 1),
        )
    ),
    *(
        compute({name: arguments})
        for name in ("$indexOfCP", "$indexOfBytes")
        for arguments in (
            ["éaéa", "a"],
            ["éaéa", "a", 3],
            ["éaéa", "a", 0, 1],
            ["ab", "", 2],
            ["ab", "a", 9],
            ["$no", 1],
            [1, "a"],
            ["a", None],
            ["a", "a", -1],
            ["a", "a", 0.5],
        )
    ),
    *(
        compute({"$indexOfArray": arguments})
        for arguments in ([MIXED, 3.0], [MIXED, 3, 1], [MIXED, 3, 1, 4], ["$no", 1], [1, 1], [MIXED, "$no"])
    ),
    *(
        compute({name: value})
        for name in ("$strLenBytes", "$binarySize", "$bsonSize")
        for value in ("é", b"abc", "$$ROOT", "$no")
    ),
    *(compute({"$strcasecmp": pair}) for pair in (["a", "B"], ["É", "é"], ["ab", "AB"], ["_", "a"], [None, 1])),
    *(compute({name: value}) for name in ("$tsSecond", "$tsIncrement") for value in (Timestamp(5, 2), None, 1)),
    *(compute({"$sortArray": {"input": MIXED[:6], "sortBy": order}}) for order in (1, -1, 2)),
    *(compute({"$sortArray": {"input": items, "sortBy": {"n": -1, "sku": 1}}}) for items in ("$items", "$no", "$who")),
    *(
        compute({name: {"input": items, "n": n}})
        for name in ("$firstN", "$lastN", "$minN", "$maxN")
        for items, n in ((MIXED[:6], 2), (MIXED[:6], 9), ("$no", 1), ([], 0), ([], "x"))
    ),
    *(
        compute({name: arrays})
        for name in ("$setEquals", "$setIsSubset")
        for arrays in ([[1, 2], [2, 1.0, 1]], [[1], [1, 2]], [[1, 2], [1]], ["$no", []], [[], "$no"])
    ),
    *(
        compute({name: [items]})
        for name in ("$allElementsTrue", "$anyElementTrue")
        for items in ([], [0, 1], [[], "x"], "$no")
    ),
    *(
        compute({"$zip": {"inputs": [[1, 2, 3], second], **options}})
        for second in (["a"], "$no", 1)
        for options in ({}, {"useLongestLength": True}, {"useLongestLength": True, "defaults": [0, "z"]})
    ),
    *(compute({"$range": bounds}) for bounds in ([0, 3], [3, 0], [3, 0, -2], ["$no", 1], [0, 0.5])),
    *(compute({"$filter": {"input": [1, 2, 3], "cond": True, "limit": limit}}) for limit in (2, None, 0, "x")),
    *(
        compute({"$getField": operand})
        for operand in (
            "who",
            {"$literal": "$a"},
            *({"field": "a.b", "input": value} for value in ({"$literal": {"a.b": 1}}, None, "$no", 1)),
        )
    ),
    *(
        compute({"$setField": {"field": "a.b", "input": target, "value": value}})
        for target in ({"x": 1}, None, 1)
        for value in (2, "$$REMOVE")
    ),
    compute({"$unsetField": {"field": "items", "input": "$$ROOT"}}),
    *(
        compute({name: items})
        for name in ("$stdDevPop", "$stdDevSamp")
        for items in ([1, 2, 6, "x"], "$items.n", [1], [])
    ),
    *(
        compute({"$median": {"input": items, "method": "approximate"}})
        for items in ([4, 1, 3, 2], "$items.n", "$total", "$no")
    ),
    *(
        compute({"$percentile": {"input": [4, 1, 3, 2, "x"], "p": p, "method": "approximate"}})
        for p in ([0, 0.3, 0.75, 1], [2], 0.5)
    ),
    find({"$expr": {"$eq": ["$who", "$$name"]}}, let={"name": "bob"}, projection={"name": "$$name"}),
    update({"$expr": {"$eq": ["$_id", "$$n"]}}, [{"$set": {"n": "$$n"}}]) | {"let": {"n": {"$add": [1, 1]}}},
    modify({"$expr": {"$eq": ["$_id", "$$n"]}}, remove=True, let={"n": 3}),
]


def day(number):
    return DAY + datetime.timedelta(days=number)


SALES = [
    {"_id": 1, "shop": "a", "t": 1, "at": day(1), "n": 10},
    {"_id": 2, "shop": "b", "t": 2, "at": day(2), "n": 4.5},
    {"_id": 3, "shop": "a", "t": 3, "at": day(3), "n": None},
    {"_id": 4, "shop": "a", "t": 4, "at": day(4), "n": 40},
    {"_id": 5, "shop": "b", "t": 7, "at": day(7)},
    {"_id": 6, "shop": "a", "t": 8, "at": day(8), "n": 40},
    {"_id": 7, "t": 9, "at": day(40), "n": 2},
]
BY_ID = {"$sort": {"_id": 1}}
ACCUMULATORS = [
    *(
        {name: "$n"}
        for name in ("$sum", "$avg", "$min", "$max", "$first", "$last", "$push", "$stdDevPop", "$stdDevSamp")
    ),
    *({name: {"input": "$n", "n": 2}} for name in ("$firstN", "$lastN", "$minN", "$maxN")),
    *({name: {"output": "$n", "sortBy": {"t": -1}}} for name in ("$top", "$bottom")),
    *({name: {"output": ["$t", "$n"], "sortBy": {"n": 1, "t": 1}, "n": 2}} for name in ("$topN", "$bottomN")),
    {"$median": {"input": "$n", "method": "approximate"}},
    {"$percentile": {"input": "$n", "p": [0.1, 0.9], "method": "approximate"}},
    {"$count": {}},
]
ROUNDED = {"$set": {"v": {"$cond": [{"$eq": [{"$type": "$v"}, "double"]}, {"$round": ["$v", 8]}, "$v"]}}}
"""The last digits of a double depend on the order of the additions."""


def window(output, sort_by="t", **options):
    stage = {"partitionBy": "$shop", "sortBy": {sort_by: 1}, "output": {"v": output}} | options
    return aggregate({"$setWindowFields": stage}, ROUNDED, BY_ID, {"$project": {"v": 1}})


def densify(field, bounds, step, **options):
    unit = {"unit": options.pop("unit")} if "unit" in options else {}
    stage = {"field": field, "range": {"step": step, "bounds": bounds, **unit}, **options}
    return aggregate({"$densify": stage}, {"$sort": {"shop": 1, field: 1, "_id": 1}})


WINDOWS = [
    insert(*SALES),
    *(aggregate({"$group": {"_id": "$shop", "v": output}}, ROUNDED, BY_ID) for output in ACCUMULATORS),
    *(
        window(output | bounds)
        for output in ACCUMULATORS
        if "$stdDevPop" not in output  # For one number, mongod returns its 0 as an integer.
        for bounds in ({}, {"window": {"documents": [-2, -1]}}, {"window": {"range": ["current", 3]}})
    ),
    window({"$sum": "$t", "window": {"documents": ["unbounded", "current"]}}),
    window({"$push": "$t", "window": {"documents": [1, "unbounded"]}}, partitionBy=None),
    window({"$push": "$t", "window": {"range": [-1, 0], "unit": "month"}}, "at", partitionBy=None),
    window({"$push": "$t", "window": {"range": [-3, -1], "unit": "day"}}, "at"),
    *(
        window({"$sum": 1, "window": {"range": [-1, 0], **unit}}, field)
        for field, unit in (("at", {}), ("t", {"unit": "day"}), ("shop", {}))
    ),
    *(
        window({"$sum": 1, "window": bounds})
        for bounds in ({"documents": [1, 0]}, {"documents": [0.5, 1]}, {"documents": 1})
    ),
    window({"$sum": 1, "window": {"range": [-1, 0]}}, sortBy={"t": -1}),
    window({"$sum": 1}, partitionBy=["$t"]),
    *(window({name: {}}, sortBy=order) for name in ("$rank", "$denseRank") for order in ({"n": -1}, {"n": 1, "t": 1})),
    window({"$documentNumber": {}}),
    *(
        window({"$shift": {"output": "$n", "by": by, **default}})
        for by in (-1, 1)
        for default in ({}, {"default": "none"})
    ),
    *(
        window({"$expMovingAvg": {"input": field, **weight}})
        for field in ("$n", "$t")
        for weight in ({"N": 3}, {"alpha": 0.25}, {})
    ),
    *(window({name: ["$t", "$n"]}) for name in ("$covariancePop", "$covarianceSamp")),
    *(
        window({name: {"input": {"$pow": ["$t", 2]}, **unit}, "window": {"documents": [-1, 0]}}, field)
        for name in ("$derivative", "$integral")
        for field, unit in (("t", {}), ("at", {"unit": "hour"}))
    ),
    *(window({name: "$n"}, field) for name in ("$locf", "$linearFill", "$foo") for field in ("t", "at")),
    aggregate(
        {
            "$setWindowFields": {
                "partitionBy": "$shop",
                "sortBy": {"t": -1},
                "output": {"a.b": {"$sum": "$n"}, "n": {"$max": "$t"}},
            }
        }
    ),
    *(
        aggregate({"$fill": {"sortBy": {"t": 1}, "output": {"n": rule}, **partition}}, BY_ID)
        for rule in ({"value": 0}, {"method": "locf"}, {"method": "linear"})
        for partition in ({}, {"partitionByFields": ["shop"]}, {"partitionBy": "$shop"})
    ),
    *(
        densify("t", bounds, 2, **partition)
        for bounds in ("full", [0, 6])
        for partition in ({}, {"partitionByFields": ["shop"]})
    ),
    densify("t", "partition", 1.5, partitionByFields=["shop"]),
    densify("at", "full", 1, unit="week"),
    densify("n", [0, 5], 2),
    densify("shop", "full", 1),
    densify("t", "full", 0),
]

STAFF = [
    {"_id": 1, "name": "Ada", "boss": "Cy", "level": 1, "notes": [{"level": 2}, {"level": 1, "more": {"level": 3}}, 5]},
    {"_id": 2, "name": "Bo", "boss": "Ada", "level": 2},
    {"_id": 3, "name": "Cy", "boss": ["Bo", "Di"], "level": 1},
    {"_id": 4, "name": "Di", "boss": None},
    {"_id": 5, "boss": "Di"},
    {"_id": 6, "name": None},
]


def graph(**options):
    stage = {"from": "other", "startWith": "$boss", "connectFromField": "boss", "connectToField": "name", "as": "up"}
    ordered = {"$sortArray": {"input": "$up", "sortBy": {"_id": 1}}}
    return aggregate(
        {"$limit": 1}, {"$unionWith": "other"}, {"$graphLookup": stage | options}, {"$project": {"up": ordered}}
    )


def bucket(boundaries, **options):
    return aggregate({"$bucket": {"groupBy": "$n", "boundaries": boundaries, **options}})


STAGES = [
    insert(*SALES),
    insert(*STAFF) | {"insert": "other"},
    *(bucket([0, 5, 40.5], default=default) for default in ("other", -1, None, 3)),
    bucket([0, 10, 20], default=20, output={"ids": {"$push": "$_id"}, "mean": {"$avg": "$t"}}),
    *(bucket(boundaries) for boundaries in ([1], [2, 1], [1, "a"])),
    bucket([0, 1], groupBy="n"),
    aggregate({"$bucket": {"groupBy": "$n"}}),
    *(
        aggregate({"$bucketAuto": {"groupBy": field, "buckets": count}})
        for field in ("$n", "$t", "$shop")
        for count in (0, 1, 2, 3, 5, 20)
    ),
    aggregate({"$bucketAuto": {"groupBy": {"$mod": ["$t", 4]}, "buckets": 2, "output": {"sum": {"$sum": "$n"}}}}),
    aggregate({"$match": {"t": 0}}, {"$bucketAuto": {"groupBy": "$t", "buckets": 2}}),
    *(
        aggregate({"$limit": 2}, {"$unionWith": other})
        for other in (
            "other",
            "missing",
            {"coll": "c", "pipeline": [{"$count": "n"}]},
            {"pipeline": [{"$documents": [{"a": 1}]}]},
            {},
            1,
        )
    ),
    aggregate({"$unionWith": {"coll": "other", "pipeline": [{"$unionWith": "c"}]}}, {"$sortByCount": "$shop"}, BY_ID),
    graph(),
    graph(depthField="depth", maxDepth=1),
    graph(restrictSearchWithMatch={"level": 1}, startWith=["Ada", "Bo"]),
    graph(connectFromField="name", connectToField="boss", startWith="$name", depthField="a.b"),
    *(graph(**options) for options in ({"maxDepth": -1}, {"from": "missing"}, {"restrictSearchWithMatch": 1})),
    aggregate({"$graphLookup": {"from": "other"}}),
    *(
        aggregate({"$redact": {"$cond": [{"$lte": ["$level", limit]}, keep, "$$PRUNE"]}}) | {"aggregate": "other"}
        for limit in (1, {"$add": ["$$ROOT.level", 1]})
        for keep in ("$$DESCEND", "$$KEEP", 1)
    ),
    *(
        aggregate({"$documents": documents}, {"$set": {"b": 2}}) | {"aggregate": 1}
        for documents in ([{"a": {"$add": [1, 1]}}], [], 1)
    ),
    aggregate({"$documents": []}),
    aggregate(
        {
            "$lookup": {
                "localField": "t",
                "foreignField": "k",
                "as": "j",
                "pipeline": [{"$documents": [{"k": 1}, {"k": 2}]}],
            }
        }
    ),
    aggregate(
        {"$collStats": {"count": {}, "storageStats": {}}}, {"$project": {"count": 1, "size": "$storageStats.size"}}
    ),
    aggregate({"$limit": 1}, {"$collStats": {}}),
]

SCRIPTS = {"regexes": REGEXES, "numeric": NUMERIC, "expressions": EXPRESSIONS, "windows": WINDOWS, "stages": STAGES}
