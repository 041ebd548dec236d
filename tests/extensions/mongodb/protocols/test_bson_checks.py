"""The checks on the BSON that a client sends."""

import bson
import pytest
from bson import ObjectId

from tenfold.extensions.mongodb.engine.language import values
from tenfold.extensions.mongodb.engine.language.errors import MongoError

# This ID consists of the type byte of a DBPointer, so that no document here passes merely for lack of that byte.
OBJECT_ID = ObjectId(bytes([values.DB_POINTER_TYPE]) * 12)
REFERENCE = {"$ref": "things", "$id": OBJECT_ID}

DOCUMENTS = [{}, {"text": "$ref"}, {"a$ref": 1}, {"reference": REFERENCE}, {"references": [REFERENCE]}]


def encode_with_db_pointer(document):
    """Encode a document with an additional DBPointer, which the codec cannot write."""
    pointer = b"\x0cpointer\0" + b"\x07\0\0\0things\0" + OBJECT_ID.binary
    elements = pointer + bson.encode(document)[4:]
    return (4 + len(elements)).to_bytes(4, "little") + elements


@pytest.mark.parametrize("document", DOCUMENTS)
def test_a_db_pointer_is_refused_whatever_else_the_document_has(document):
    with pytest.raises(MongoError, match="DBPointer"):
        values.decode_checked(encode_with_db_pointer(document))


@pytest.mark.parametrize("document", DOCUMENTS)
def test_a_document_without_a_db_pointer_is_decoded_unchanged(document):
    document = {"_id": OBJECT_ID} | document
    assert values.decode_checked(bson.encode(document)) == document


def encode_code(encoded_scope):
    """Encode a document whose only field is JavaScript code with this scope."""
    content = b"\x02\0\0\0f\0" + encoded_scope
    elements = b"\x0fcode\0" + (4 + len(content)).to_bytes(4, "little") + content + b"\0"
    return (4 + len(elements)).to_bytes(4, "little") + elements


@pytest.mark.parametrize("scope", DOCUMENTS)
def test_a_db_pointer_is_refused_in_the_scope_of_code(scope):
    data = encode_code(encode_with_db_pointer(scope))
    for document in (data, encode_code(data)):
        with pytest.raises(MongoError, match="DBPointer"):
            values.decode_checked(document)


@pytest.mark.parametrize("scope", [None, *DOCUMENTS])
def test_code_without_a_db_pointer_is_accepted(scope):
    data = bson.encode({"_id": OBJECT_ID, "code": bson.Code("f", scope)})
    assert values.encode(values.decode_checked(data)) == data
