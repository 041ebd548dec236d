"""MongoDB's query language, as functions of documents. Nothing here knows about storage or the network.

errors.py          `MongoError` and its codes
location_codes.py  the codes for which MongoDB has no name
values.py          BSON values: decoding, encoding, types and size limits
ordering.py        BSON's comparison order, as byte strings
arithmetic.py      numbers of the four BSON types
work_limit.py      stops an evaluation that would block the node
paths.py           dotted paths
patterns.py        regular expressions
backtracking.py    the regular expressions that RE2 cannot run
filters.py         query operators
json_schema.py     `$jsonSchema`
mismatches.py      explains why a document fails a validator
updates.py         update documents, replacements and upserts
modifiers.py       update operators
projections.py     projections, and the pipeline stages that reshape a document
expressions.py     aggregation expressions
functions.py       the expression operators that evaluate all their arguments
numeric_functions.py  the expression operators for powers, logarithms, angles and bits
text_functions.py  the expression operators that search in strings
dates.py           the expression operators on dates
named_functions.py the declaration of an operator with named arguments
collations.py      comparisons of strings by the rules of a language
text.py            the terms of a text, and the matches and scores of `$text`
geometry.py        locations, distances and regions
containers.py      the expression operators on arrays, sets and objects
accumulators.py    the operators of `$group`

MISSING is the value of a field that does not exist, which differs from null. `check_work` raises MongoError once the
current document or request has used too much CPU time.
"""
