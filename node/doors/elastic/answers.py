"""What clients of Elasticsearch are told: errors in their words, which parts of a document, and what they may ask of each endpoint.

Law: nothing that was asked is ignored; a parameter or a key that is not known is refused by its name.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, NamedTuple

import msgspec

from tenfold.cluster.errors import Code, TenfoldError
from tenfold.node.search.queries import Refused, listed, only, refused, unparsed

ANYWHERE = "pretty human error_trace timeout master_timeout"
"""How an answer looks, and how long somebody would wait for it: no answer here is late by more than the client's own deadline."""


class Asked(msgspec.Struct):
    """`names` of indexes as given, `rest` of the path behind the endpoint."""

    method: str
    names: str
    rest: list[str]
    args: dict[str, str]
    body: bytes

    def json(self, what: str, known: str) -> Any:
        """The body, an object with no key but those of `known`."""
        return only(what, msgspec.json.decode(self.body) if self.body.strip() else {}, known)

    def takes(self, known: str) -> None:
        """Refused: a parameter that is not of these."""
        only("parameters", self.args, f"{known} {ANYWHERE}")
        if self.args.get("wait_for_active_shards", "1") not in ("0", "1"):
            raise refused("[wait_for_active_shards]: a write waits for a majority, neither more nor less")

    def flag(self, name: str, usual: bool = False) -> bool:
        value = self.args.get(name, str(usual).lower())
        if value not in ("true", "false", ""):
            raise refused(f"[{name}] is [{value}], must be true or false")
        return value != "false"


class Route(NamedTuple):
    """Who answers, which methods, which parameters."""

    answer: Any
    methods: str
    args: str = ""


malformed = partial(refused, kind="action_request_validation_exception")
unavailable = partial(refused, kind="no_shard_available_action_exception", status=503)


def error(kind: str, reason: str, status: int) -> Any:
    cause = {"type": kind, "reason": reason}
    return {"error": {"root_cause": [cause]} | cause, "status": status}


def missing(name: str, what: str = "index") -> Refused:
    return refused(f"no such {what} [{name}]", f"{what}_not_found_exception", 404)


def refusal(failure: BaseException) -> Refused | None:
    """In the protocol's words; None for a bug. Clients ask again by themselves after a 503 and not after a 500, so that is for what may
    have been done."""
    if isinstance(failure, Refused):
        return failure
    if isinstance(failure, msgspec.DecodeError | UnicodeDecodeError | RecursionError):
        return refused(f"no JSON, or nested too deep: {failure}", "parse_exception")
    if isinstance(failure, TypeError | AttributeError | LookupError | ValueError | OverflowError):
        return unparsed(f"something is of another type than it should be: {type(failure).__name__}: {failure}")
    if not isinstance(failure, TenfoldError):
        return None
    if failure.code is Code.INVALID_ARGUMENT:
        return refused(failure.message)
    if failure.code is Code.OVERLOADED:
        return refused(str(failure), "es_rejected_execution_exception", 429)
    return unavailable(str(failure)) if failure.definite else refused(str(failure), "unavailable_shards_exception", 500)


def undone(failure: TenfoldError) -> Refused:
    """Of what changed nothing, whatever the error says: clients may ask again by themselves."""
    told = refusal(failure)
    return told if told and (failure.definite or failure.code is Code.INTERNAL) else unavailable(str(failure))


def shards(answers: Sequence[Any]) -> Any:
    """`_shards` of what each of them answered, or failed with. Refused: none has answered."""
    for each in answers:
        if isinstance(each, BaseException) and not isinstance(each, TenfoldError):
            raise each
        if isinstance(each, dict) and "error" in each:
            raise Refused(*each["error"][:2], 400)
    failures = [(at, each) for at, each in enumerate(answers) if isinstance(each, TenfoldError)]
    if failures and len(failures) == len(answers):
        raise undone(failures[0][1])
    told = {"total": len(answers), "successful": len(answers) - len(failures), "skipped": 0, "failed": len(failures)}
    reasons = [{"shard": at, "reason": {"type": "shard_not_ready", "reason": str(each)}} for at, each in failures]
    return told | ({"failures": reasons} if reasons else {})


def number(args: Mapping[str, Any], name: str, usual: int) -> int:
    value = args.get(name, usual)
    with suppress(ValueError, TypeError):
        if not isinstance(value, bool) and int(value) >= 0:
            return int(value)
    raise refused(f"[{name}] is [{value}], must be a number from 0")


def given(args: Mapping[str, str]) -> Any:
    """The parameters as they would stand in a body."""
    said = args.get("_source", "true")
    names = args.get("_source_includes", "" if said in ("true", "false", "") else said)
    return said != "false" and {"includes": names.split(","), "excludes": args.get("_source_excludes", "").split(",")}


class Filter:
    """`given`: whether any, which, or `includes` and `excludes`."""

    def __init__(self, given: Any) -> None:
        self._none = given is False
        given = {} if isinstance(given, bool) else given if isinstance(given, dict) else {"includes": given}
        only("_source", given, "includes excludes exclude_vectors")  # of which there are none
        self._includes, self._excludes = (_pattern(given.get(name)) for name in ("includes", "excludes"))

    def told(self, source: Any) -> Any:
        """Joined into what is told of a document."""
        if self._none or not (self._includes or self._excludes):
            return {} if self._none else {"_source": source}
        return {"_source": {} if (kept := self._kept(source, "")) is ... else kept}

    def _kept(self, value: Any, path: str) -> Any:
        """`...` for nothing."""
        if self._excludes and self._excludes.fullmatch(path):
            return ...
        named = not self._includes or self._includes.fullmatch(path)
        if isinstance(value, dict):
            parts = {name: self._kept(each, f"{path}.{name}") for name, each in value.items()}
            value = {name: each for name, each in parts.items() if each is not ...}
        elif isinstance(value, list) and any(isinstance(each, dict) for each in value):
            value = [kept for each in value if (kept := self._kept(each, path)) is not ...]
        elif not named:
            return ...
        return value if value or named else ...


def _pattern(names: Any) -> re.Pattern[str] | None:
    """Matches a path that is named, and all below it."""
    parts = [re.escape(f".{name}").replace(r"\*", ".*") + r"(\..*)?" for name in listed(names) if name]
    return re.compile("|".join(parts)) if parts else None
