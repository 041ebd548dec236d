"""Random documents, filters, updates and pipelines. They use few names and values, so that they often meet."""

import datetime
import random

from bson import Decimal128, Int64, ObjectId, Regex

FIELDS = ("a", "b", "c")
PATHS = (*FIELDS, *FIELDS, "a.b", "a.c", "b.a", "a.b.c")
PATHS_WITH_POSITIONS = (*PATHS, "a.0", "b.1", "a.0.b", "a.1.c")
NUMBERS = (0, 1, 2, 3, -1, 1.0, 2.5, -0.5, Int64(2), Int64(1 << 40), 2**31 - 1, Decimal128("1"), Decimal128("2.50"))
TEXTS = ("", "a", "ab", "B", "b c", "é")
OTHERS = (None, None, True, False, datetime.datetime(2020, 2, 3, 4, 5), ObjectId(b"0123456789ab"), b"x", float("nan"))


class Generator(random.Random):
    def one_of(self, *makers):
        return self.choice(makers)()

    def several(self, make, low=0, high=3):
        return [make() for _ in range(self.randint(low, high))]

    def scalar(self):
        return self.choice(self.choice((NUMBERS, NUMBERS, TEXTS, OTHERS)))

    def value(self, depth=2):
        kind = self.random()
        if not depth or kind < 0.55:
            return self.scalar()
        if kind < 0.7:
            return self.several(lambda: self.value(depth - 1))
        return self.fields(depth - 1) if kind < 0.85 else self.several(lambda: self.fields(depth - 1), 1)

    def fields(self, depth=2):
        return {name: self.value(depth) for name in FIELDS if self.random() < 0.75}

    def documents(self, count):
        return [{"_id": number, **self.fields()} for number in range(count)]

    def condition(self, depth=1):
        simple = (
            lambda: {self.choice(("$eq", "$ne")): self.value(1)},
            lambda: {self.choice(("$gt", "$gte", "$lt", "$lte")): self.value(1)},
            lambda: {self.choice(("$gt", "$gte")): self.scalar(), self.choice(("$lt", "$lte")): self.scalar()},
            lambda: {self.choice(("$in", "$in", "$nin", "$all")): self.several(lambda: self.value(1))},
            lambda: {"$exists": self.random() < 0.5},
            lambda: {"$size": self.randint(0, 2)},
            lambda: {"$type": self.choice(("number", "string", "array", "object", "null", "long", 1))},
            lambda: {"$mod": [2, self.randint(0, 1)]},
            lambda: {"$regex": self.choice(("^a", "b", "^ab?", "^b")), "$options": self.choice(("", "i"))},
        )
        nested = (
            lambda: {"$not": self.condition(0)},
            lambda: {"$elemMatch": self.condition(0)},
            lambda: {"$elemMatch": {self.choice(FIELDS): self.condition(0)}},
        )
        return self.one_of(*simple, *(nested if depth else ()))

    def query(self, depth=1):
        if depth and self.random() < 0.2:
            return {self.choice(("$and", "$or", "$nor")): self.several(lambda: self.query(depth - 1), 1)}
        operands = (self.condition, self.condition, self.scalar, lambda: self.value(1), lambda: Regex("^a"))
        return {self.choice(PATHS_WITH_POSITIONS): self.one_of(*operands) for _ in range(self.choice((1, 1, 2)))}

    def order(self):
        return {path: self.choice((1, -1)) for path in self.sample(PATHS, self.randint(1, 2))} | {"_id": 1}

    def projection(self):
        included = self.randint(0, 1)
        projection = dict.fromkeys(self.sample(PATHS, self.randint(1, 2)), included)
        return projection | self.choice(({}, {}, {"_id": 0}, {"_id": 1}))

    def modifier(self):
        clauses = self.choice(({}, {"$slice": -2}, {"$position": 1}, {"$sort": -1}, {"$sort": {"b": 1}, "$slice": 2}))
        return self.one_of(
            lambda: (self.choice(("$set", "$set", "$min", "$max", "$setOnInsert")), self.value(1)),
            lambda: (self.choice(("$inc", "$mul")), self.choice(NUMBERS)),
            lambda: (self.choice(("$push", "$addToSet", "$pull", "$unset")), self.value(1)),
            lambda: ("$push", {"$each": self.several(self.scalar), **clauses}),
            lambda: ("$addToSet", {"$each": self.several(self.scalar)}),
            lambda: ("$pull", self.condition(0)),
            lambda: ("$pullAll", self.several(self.scalar)),
            lambda: ("$pop", self.choice((1, -1))),
            lambda: ("$rename", self.choice(("c", "d", "b.d"))),
        )

    def update(self):
        update = {}
        for _ in range(self.choice((1, 1, 2))):
            operator, operand = self.modifier()
            update.setdefault(operator, {})[self.choice((*PATHS_WITH_POSITIONS, "d", "a.$[]", "b.$[].a"))] = operand
        return update

    def expression(self, depth=2):
        if not depth or self.random() < 0.3:
            return "$" + self.choice(PATHS)  # mongod would evaluate constants early, and report their errors first.
        unary = "$abs $ceil $floor $round $not $type $size $isArray $isNumber $first $last $toBool $sum $max $avg"
        binary = (
            "$add $subtract $multiply $divide $eq $ne $gt $lte $cmp $and $or $ifNull $min $concat $concatArrays $in"
        )
        first, second, third = (self.expression(depth - 1) for _ in range(3))
        return self.one_of(
            lambda: {self.choice(unary.split()): [first]},
            lambda: {self.choice(binary.split()): [first, second]},
            lambda: {"$cond": [first, second, third]},
            lambda: self.choice(([first, second], {"x": first, "y": second})),
        )

    def stages(self):
        """Return one stage, with a sort where its order would be undefined."""
        accumulator = self.choice(("$sum", "$min", "$max", "$first", "$last", "$push"))
        unwind = {"path": "$" + self.choice(PATHS), "preserveNullAndEmptyArrays": self.random() < 0.5}
        lookup = {"from": "other", "localField": self.choice(FIELDS), "foreignField": self.choice(FIELDS), "as": "c"}
        group = {"_id": {"$type": "$" + self.choice(PATHS)}, "a": {accumulator: "$" + self.choice(PATHS)}}
        return self.one_of(
            lambda: [{"$match": self.query()}],
            lambda: [{"$project": self.projection() | {"_id": 1}}],
            lambda: [{"$addFields": {self.choice(PATHS): "$" + self.choice(PATHS)}}],
            lambda: [{"$unwind": unwind | self.choice(({}, {"includeArrayIndex": "i"}))}],
            lambda: [{"$group": group}, {"$sort": {"_id": 1}}],
            lambda: [{"$lookup": lookup}, {"$set": {"c": {"$sum": "$c._id"}}}],
            lambda: [{"$skip": 2}, {"$limit": 9}],
        )

    def pipeline(self):
        return [stage for stages in self.several(self.stages, 1) for stage in stages]
