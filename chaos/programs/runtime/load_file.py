"""Read and write the keys `load` and `expect` of an experiment file."""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import replace

from tenfold.chaos.programs.runtime.experiment import Experiment, StopCondition, check_duration
from tenfold.chaos.programs.runtime.load import (
    DEFAULT_REQUEST_TIMEOUT_S,
    ROUND_PLACEHOLDER,
    Expectations,
    Load,
    RequestTemplate,
)
from tenfold.chaos.programs.runtime.yaml_fields import Value
from tenfold.cluster.faults.durations import format_seconds

RATE_MIN, RATE_MAX = 0.1, 10_000
REQUESTS_MAX = 1_000_000
"""The run keeps a record of every request in memory."""
METHODS = ("GET", "HEAD", "POST", "PUT", "PATCH", "DELETE", "OPTIONS")
REQUEST_LINE = re.compile(r"(?P<method>[A-Za-z]+) +(?P<target>/[^\s#]*)")
PLACEHOLDER = re.compile(r"\{[A-Za-z_]\w*\}")
HEADER_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9_.-]*")
FRAMING_HEADERS = ("content-length", "transfer-encoding", "connection", "upgrade", "expect")
PERCENTAGE = re.compile(r"([0-9]+(?:\.[0-9]+)?) ?%")
COUNT = re.compile(r"[0-9]{1,9}")
LIMIT_KEYS = ("p50", "p99", "recovery")


def read_load_and_expectations(fields: Mapping[str, Value], experiment: Experiment) -> Experiment:
    """Return the experiment, whose duration must be final, with both keys. Raises InvalidArgument."""
    for key in ("load", "expect"):
        if key in fields and not experiment.servers:
            raise fields[key].error("needs a process with `serves`, as in web: {command: ..., serves: APP_URL}")
        if key in fields and experiment.plan:
            raise fields[key].error("cannot be combined with a `plan`")
    load = _read_load(fields["load"], experiment) if "load" in fields else None
    expectations = _read_expectations(fields["expect"]) if "expect" in fields else None
    return replace(experiment, load=load, expectations=expectations)


def _read_load(value: Value, experiment: Experiment) -> Load:
    fields = value.fields("the load", ("rate", "requests", "headers", "to", "timeout"))
    if "rate" not in fields or "requests" not in fields:
        raise value.error('needs `rate` and `requests`, as in {rate: 50, requests: ["GET /"]}')
    if experiment.until is StopCondition.COMMAND and experiment.command is None:
        raise value.error("would end at once, because there is `until: command` but no `command`")
    rate = fields["rate"].number()
    if not RATE_MIN <= rate <= RATE_MAX:
        raise fields["rate"].error(f"{rate:g} must be from {RATE_MIN} to {RATE_MAX:,} requests a second")
    servers = _read_servers(value, fields.get("to"), list(experiment.servers))
    if rate * experiment.duration_s * len(servers) > REQUESTS_MAX:
        raise fields["rate"].error(f"over {experiment.duration_s:g} s, this exceeds {REQUESTS_MAX:,} requests")
    headers = _read_headers(fields.get("headers"))
    requests = tuple(_read_request(entry, headers) for entry in fields["requests"].items())
    if not requests:
        raise fields["requests"].error('the list is empty; add a request such as "GET /"')
    return Load(rate, requests, servers, _read_limit(fields.get("timeout")) or DEFAULT_REQUEST_TIMEOUT_S)


def _read_servers(load: Value, to: Value | None, servers: list[str]) -> tuple[str, ...]:
    if to is None and len(servers) > 1:
        raise load.error(f"needs `to` with the processes that get the requests; choose from {', '.join(servers)}")
    if to is None:
        return tuple(servers)
    if not to.words():
        raise to.error("the list is empty")
    return tuple(dict.fromkeys(name.choice("a process with `serves`", servers) for name in to.words()))


def _read_request(value: Value, common_headers: Mapping[str, str]) -> RequestTemplate:
    """Read `METHOD /path`, or a mapping that has this under `request`."""
    fields = value.fields("a request", ("request", "body", "headers")) if value.is_mapping else {"request": value}
    if "request" not in fields:
        raise value.error('the entry needs the key `request`, as in {request: "POST /orders", body: ...}')
    line = fields["request"]
    match = REQUEST_LINE.fullmatch(line.text().strip())
    if match is None:
        problem = 'must be a method and a path without a host, a space or `#`, such as "GET /orders/{n}"'
        raise line.error(f"{line.text()[:80]!r} {problem}")
    if match["method"].upper() not in METHODS:
        raise line.error(f"{match['method']!r} is not a method; choose from {', '.join(METHODS)}")
    if unknown := set(PLACEHOLDER.findall(match["target"])) - {ROUND_PLACEHOLDER}:
        raise line.error(f"{min(unknown)} is not a placeholder; the only one is {ROUND_PLACEHOLDER}")
    body = fields["body"].text() if "body" in fields else ""
    headers = {**common_headers, **_read_headers(fields.get("headers"))}
    if body.lstrip().startswith(("{", "[")):
        headers.setdefault("content-type", "application/json")
    return RequestTemplate(match["method"].upper(), match["target"], body, headers)


def _read_headers(value: Value | None) -> dict[str, str]:
    """Return the headers with their names in lower case, so that those of a request replace the common ones."""
    headers = {}
    for name, header in (value.entries() if value else {}).items():
        if not HEADER_NAME.fullmatch(name) or not header.text().isprintable():
            raise header.error("a header has a name such as Content-Type, and one line of text")
        if name.lower() in FRAMING_HEADERS:
            raise header.error("the load sets this header itself; remove it")
        headers[name.lower()] = header.text()
    return headers


def _read_expectations(value: Value) -> Expectations:
    fields = value.fields("the expectations", ("errors", *LIMIT_KEYS))
    if not fields:
        raise value.error("is empty; add a limit, as in {errors: 5%, p99: 3s, recovery: 10s}")
    p50_s, p99_s, recovery_s = (_read_limit(fields.get(key)) for key in LIMIT_KEYS)
    expectations = Expectations(p50_s=p50_s, p99_s=p99_s, recovery_s=recovery_s)
    if "errors" not in fields:
        return expectations
    text = fields["errors"].text().strip()
    if COUNT.fullmatch(text):
        return replace(expectations, error_count=int(text))
    percentage = PERCENTAGE.fullmatch(text)
    if percentage is None or float(percentage[1]) > 100:
        raise fields["errors"].error(f"{text!r} must be a percentage up to 100%, such as 0.5%, or a whole number")
    return replace(expectations, error_percent=float(percentage[1]))


def _read_limit(value: Value | None) -> float | None:
    """Read a duration with its unit. A bare 500 would mean seconds, and let everything pass that was meant as ms."""
    if value is None:
        return None
    seconds = value.seconds()
    if not value.text().strip()[-1].isalpha():
        raise value.error(f"{value.text()!r} needs a unit, as in 500ms or 3s")
    with value.locating_errors():
        return check_duration(value.key, seconds)


def load_document(load: Load | None) -> dict[str, object] | None:
    if load is None:
        return None
    requests = [_request_document(request) for request in load.requests]
    return {
        "rate": load.rate,
        "to": list(load.servers),
        "timeout": format_seconds(load.timeout_s),
        "requests": requests,
    }


def _request_document(request: RequestTemplate) -> object:
    line = f"{request.method} {request.target}"
    if not request.body and not request.headers:
        return line
    return {"request": line, "body": request.body, "headers": dict(request.headers)}


def expectations_document(expectations: Expectations | None) -> dict[str, object] | None:
    if expectations is None:
        return None
    limits_s = (expectations.p50_s, expectations.p99_s, expectations.recovery_s)
    document: dict[str, object] = {
        key: format_seconds(limit_s) for key, limit_s in zip(LIMIT_KEYS, limits_s, strict=True) if limit_s is not None
    }
    if expectations.error_count is not None:
        document["errors"] = expectations.error_count
    if expectations.error_percent is not None:
        document["errors"] = f"{expectations.error_percent:.6f}".rstrip("0").removesuffix(".") + "%"
    return document
