"""The parsers, types and functions of the Cassandra Query Language (CQL). Nothing here reads a schema or stored data.

A *term* is an expression, such as a constant or a function call. A *relation* is one condition of WHERE or IF.

tokens.py         the tokenizer, and a cursor over its tokens
syntax.py         the syntax tree
term_parser.py    the parser of types, terms and relations
schema_parser.py  the parser of CREATE, ALTER, DROP, TRUNCATE and DESCRIBE
parser.py         the parser of all other statements
types.py          the data types: their encoding, validation and order
literals.py       the conversion of constants to values
json_values.py    the conversion of values to and from JSON
functions.py      the native functions and aggregates
terms.py          the compiler of terms
"""
