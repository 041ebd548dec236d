"""The rules of a firewall policy, compiled for matching the requests that reach the HTTP gateway.

The service behind the gateway may read a request in several ways, each of which is called a *reading*. Its path can be
split and decoded differently (see `paths`), a header may be repeated or spelled with underscores, and another header
may override the method. A rule that denies applies if any reading matches it, and a rule that allows only if all of
them do. No spelling of a request can therefore gain access.

A `deny` rule also matches each element of a header's list. An `allow` rule matches whole lines, so its `*` can stand
for further elements: `red*` allows `red, blue`. The methods in X-HTTP-Method-Override, X-HTTP-Method and
X-Method-Override count as readings.
"""

from collections import defaultdict
from collections.abc import Iterable
from functools import cached_property

from tenfold.extensions.edge.client import spec
from tenfold.extensions.edge.client.addresses import Address, parse_network
from tenfold.extensions.edge.client.paths import normal_route_path
from tenfold.extensions.edge.engine.exchange import Exchange
from tenfold.extensions.edge.engine.headers import NOT_FORWARDED, strip_port
from tenfold.extensions.edge.engine.paths import compile_path, needs_normalising, parse_readings

METHOD_OVERRIDE_HEADERS = (b"x-http-method-override", b"x-http-method", b"x-method-override")
"""Headers from which some web frameworks take the method."""


class AddressSet:
    """Ranges of IP addresses. A lookup takes one set access per distinct prefix length, however many ranges exist."""

    def __init__(self, ranges: Iterable[str]) -> None:
        # The network addresses without their host bits, by IP version and number of host bits.
        self._prefixes: dict[tuple[int, int], set[int]] = {}
        for network in map(parse_network, ranges):
            host_bits = network.max_prefixlen - network.prefixlen
            prefixes = self._prefixes.setdefault((network.version, host_bits), set())
            prefixes.add(int(network.network_address) >> host_bits)

    def __contains__(self, address: Address) -> bool:
        return any(
            version == address.version and (int(address) >> host_bits) in prefixes
            for (version, host_bits), prefixes in self._prefixes.items()
        )


class Request:
    """The readings of a request that rules are matched against. Each is computed only if a rule needs it."""

    def __init__(self, exchange: Exchange, address: Address) -> None:
        self.address = address
        self._exchange = exchange

    @cached_property
    def paths(self) -> list[bytes]:
        """The readings of the path. Routing has already rejected one with a dot segment."""
        path, _, _ = self._exchange.target.partition(b"?")
        if path == b"*":  # `OPTIONS *` counts as a request for the root.
            return [b"/"]
        if needs_normalising(path) is None:
            return [path]
        return [reading.path for reading in parse_readings(path)]

    @cached_property
    def methods(self) -> set[bytes]:
        """The method, and those that headers ask to use instead."""
        overrides = [value for name in METHOD_OVERRIDE_HEADERS for value in self.headers.get(name, ())]
        return {self._exchange.method, *(method.upper() for value in overrides for method in _list_elements(value))}

    @cached_property
    def headers(self) -> dict[bytes, list[bytes]]:
        """The values of each header, by its name with `_` read as `-`. The host is normalised and has no port."""
        exchange = self._exchange
        # These headers were removed from `exchange.headers` on arrival, but a rule may still name them.
        removed = [header for header in exchange.special_headers.items() if header[0] in NOT_FORWARDED]
        values_by_name: defaultdict[bytes, list[bytes]] = defaultdict(list)
        for name, value in (*exchange.headers, *removed):
            values_by_name[name.replace(b"_", b"-")].append(value)
        values_by_name[b"host"] = [strip_port(exchange.host)]
        return values_by_name


class Rule:
    """A compiled rule. `matches` checks all conditions except `body_bytes_over`, which may not be decidable yet."""

    def __init__(self, settings: spec.FirewallRule) -> None:
        self.denies = settings.action == "deny"
        self.body_bytes_over = settings.body_bytes_over
        self._addresses = AddressSet(settings.addresses) if settings.addresses else None
        self._methods = {method.upper().encode() for method in settings.methods}
        if b"GET" in self._methods:  # HEAD is a GET without the body, so a rule on GET covers it.
            self._methods.add(b"HEAD")

        # Some services ignore the case of paths and values, so a rule that denies ignores it too.
        paths = map(normal_route_path, settings.paths)
        self._path_matchers = [compile_path(path.lower() if self.denies else path, exact=False) for path in paths]
        self._header_patterns: list[tuple[bytes, bytes]] = []
        for name, pattern in settings.headers.items():
            header = name.lower().replace("_", "-").encode()
            ignores_case = self.denies or header == b"host"  # A request's host is always in lower case.
            self._header_patterns.append((header, (pattern.lower() if ignores_case else pattern).strip().encode()))

    def matches(self, request: Request) -> bool:
        """Return whether the rule applies to a request."""
        if self._addresses is not None and request.address not in self._addresses:
            return False
        return self._matches_any_reading(request) if self.denies else self._matches_all_readings(request)

    def _matches_any_reading(self, request: Request) -> bool:
        """Match as a rule that denies: each condition must hold for some reading, in any letter case."""
        if self._methods and self._methods.isdisjoint(request.methods):
            return False
        if self._path_matchers and not any(self._covers(path.lower()) for path in request.paths):
            return False
        for name, pattern in self._header_patterns:
            values = request.headers.get(name)
            if not values:
                is_match = not pattern  # The empty pattern matches an absent header.
            else:
                is_match = any(matches_wildcards(pattern, reading.lower()) for reading in _header_readings(values))
            if not is_match:
                return False
        return True

    def _matches_all_readings(self, request: Request) -> bool:
        """Match as a rule that allows: each condition must hold for every method, path and line of a header.

        A line is matched whole, because values such as User-Agent contain commas without being lists.
        """
        if self._methods and not self._methods.issuperset(request.methods):
            return False
        if self._path_matchers and not all(map(self._covers, request.paths)):
            return False
        for name, pattern in self._header_patterns:
            values = request.headers.get(name)
            # The empty pattern matches an absent header.
            is_match = all(matches_wildcards(pattern, value) for value in values) if values else not pattern
            if not is_match:
                return False
        return True

    def _covers(self, path: bytes) -> bool:
        """Return whether `path` matches one of the rule's paths, or lies below one."""
        return any(match_path(path) for match_path in self._path_matchers)


def _list_elements(value: bytes) -> list[bytes]:
    """Split a header's value at its commas."""
    return [element.strip() for element in value.split(b",")]


def _header_readings(values: list[bytes]) -> set[bytes]:
    """Return what a service might take for a header's value: one line, one element of a list, or all lines joined."""
    joined = b",".join(values)
    return {*values, *_list_elements(joined), joined, b", ".join(values)}


def matches_wildcards(pattern: bytes, text: bytes) -> bool:
    """Return whether all of `text` matches a pattern in which `*` stands for any text. This never backtracks."""
    if b"*" not in pattern:
        return text == pattern
    first, *middle, last = pattern.split(b"*")
    if not text.startswith(first):
        return False
    position = len(first)
    for literal in middle:
        position = text.find(literal, position)
        if position < 0:
            return False
        position += len(literal)
    return text.endswith(last, position)
