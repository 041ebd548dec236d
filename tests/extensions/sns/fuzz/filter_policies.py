"""SNS filter policies. The first byte says whether the policy may be nested.

Only PolicyError escapes, and its XML can be sent. An accepted policy can be applied to any message, whose order of keys
does not matter.
"""

from tenfold.extensions.aws.protocols.aws.documents import xml_response
from tenfold.extensions.sns.engine.filters import PolicyError, parse_policy

INPUT_BYTES_MAX = 4096
FINDINGS = {
    "half of a surrogate pair in an XML error": b'\0{"\\ud800": 1}',
}
MESSAGES = (
    {},
    {"a": "text", "b": 5, "c": None, "ip": "10.0.0.1"},
    {"a": ["x", [1.5, True]], "b": {"c": [{"d": "deep"}]}, "b.c": "dotted", "ip": "::1"},
    {"a": 10**400, "b": float("inf"), "ip": 7},
)
WORDS = (
    r'"$or": "a": "b.c": "exists": "numeric": "anything-but": "prefix": "suffix": "wildcard": "cidr": '
    r'"equals-ignore-case": ">" "<=" "=" [ ] { } , true null NaN 1e999 -0 "*" "::/0" "\ud800"'
)
DICTIONARY = [word.encode() for word in WORDS.split()]


def seeds():
    return [
        b'\0{"a": ["text", {"prefix": "t"}, {"wildcard": "t*x*"}], "b": [{"numeric": [">", 0, "<=", 150]}]}',
        b'\0{"$or": [{"ip": [{"cidr": "10.0.0.0/8"}]}, {"c": [null, {"exists": false}]}]}',
        b'\1{"b": {"c": {"d": [{"anything-but": {"suffix": "p"}}]}}, "b.c": [{"anything-but": ["x", 1]}]}',
    ]


def check(data):
    if not data:
        return
    try:
        policy = parse_policy(data[1:].decode(errors="replace"), allows_nesting=data[0] % 2 == 1)
    except PolicyError as error:
        xml_response("Error", [("Message", str(error))], namespace="")
        return
    for message in MESSAGES:
        assert policy.matches(message) is policy.matches(dict(reversed(message.items())))
