"""A response in a shared cache: whether it may be stored, for how long, and for which requests.

The cache belongs to the edge, Tenfold's HTTP gateway. An `Exchange` is one request to the edge, and the *service* is
the origin server behind it. The *head* of a response is its status line and its headers. A *purge* is an order to all
nodes to remove cached responses. A *bucket* is an S3 bucket whose presigned downloads the edge serves.

Section numbers refer to RFC 9111. Where reuse is not clearly allowed, the service is asked again.
"""

import re
from time import time

import msgspec
from ccdirectives import CacheControl

from tenfold.cluster.formats.http_conditions import evaluate_preconditions, http_date, resolve_byte_range
from tenfold.extensions.edge.client.spec import PURGE_S
from tenfold.extensions.edge.engine.cache_control import (
    ResponseDirectives,
    parse_request_directives,
    parse_response_directives,
)
from tenfold.extensions.edge.engine.exchange import Exchange
from tenfold.extensions.edge.engine.headers import (
    FORWARDED_PREFIX,
    NOT_FORWARDED,
    PROXY_HEADERS,
    Headers,
    combined_value,
    encode_head,
    strip_port,
    without,
)

ENTRY_BYTES_MAX = 8 << 20
ENTRY_OVERHEAD_BYTES = 2000  # an estimate of the Python objects around a body
HEURISTIC_LIFETIME_MAX_S = 86_400
HEURISTIC_LIFETIME_DIVISOR = 10  # the lifetime is a tenth of the time since the last change (4.2.2)
INVALID_AGE_S = 1 << 31  # a malformed Age header makes the response stale
UNCACHEABLE_VARY = NOT_FORWARDED | {b"*"}  # a response that varies by these is for one client
HEURISTICALLY_CACHEABLE = frozenset((200, 203, 204, 300, 301, 308, 404, 405, 410, 414, 501))
BODY_HEADERS = frozenset((b"content-length", b"content-encoding", b"content-range", b"content-md5", b"etag"))
"""Headers that describe the stored body, so a 304 cannot update them."""
CACHE_PRECONDITIONS = ("if-none-match", "if-modified-since")  # the only ones that a cache evaluates (4.3.2)
FORWARDED_URL_PART = re.compile(rb'(host|proto)="?([^";, ]*)', re.I)

match_age = re.compile(rb"\d{1,15}").fullmatch
match_single_range = re.compile(rb"bytes=\s*(\d{0,15})-(\d{0,15})").fullmatch  # several ranges get the whole body
match_range_from_start = re.compile(rb"bytes 0-(\d{1,15})/(\d{1,15})").fullmatch


class CachedResponse(msgspec.Struct):
    """A stored response, for requests that have the same `scope` and match `vary`.

    Times are in seconds since 1970, by this node's clock.
    """

    scope: tuple[object, ...]  # the part of the cache key besides the URL and Vary; see `request_scope`
    status: int
    headers: Headers
    targeted_fields: tuple[str, ...]  # headers such as CDN-Cache-Control that override Cache-Control (RFC 9213)
    vary: list[tuple[bytes, bytes | None]] = []  # the request's values of the headers that Vary names
    object_ttl_s: int | None = None  # set for a response from a bucket, where it replaces the heuristic lifetime
    tags: list[bytes] = []  # from Cache-Tag and Surrogate-Key, for purges
    body: bytes = b""
    generated_at: float = 0  # when its age was 0
    fresh_until: float = 0
    stale_while_revalidate_until: float = 0  # it may be served while a new one is fetched (RFC 5861)
    stale_if_error_until: float = 0  # it may be served when the service fails (RFC 5861)
    must_revalidate: bool = False
    encoded_head: bytes = b""  # empty unless the status is 200; see `prepare_for_hits`
    size_bytes: int = 0  # an estimate of the memory that it uses

    def directives(self) -> ResponseDirectives:
        """Return the caching directives of the current headers: those of a targeted field, or else of Cache-Control."""
        # The name of every targeted field ends in "control" too. Other headers would defeat the parser's cache.
        controlling = [header for header in self.headers if header[0].endswith(b"control")]
        return parse_response_directives(tuple(controlling), self.targeted_fields)

    def compute_freshness(self, requested_at: float) -> None:
        """Set the age, the deadlines and the tags from the headers (4.2), and drop headers that must not be stored.

        `requested_at` is when the request for this response was sent. The time since then counts towards its age.
        """
        directives = self.directives()
        now = time()
        date = http_date(combined_value(self.headers, b"date")) or now
        self.generated_at = now - self._initial_age_s(now, date, requested_at)

        # A purge is stored for `PURGE_S`. A response must not outlive a purge that this node missed.
        latest = now + PURGE_S
        lifetime_s = 0 if directives.no_cache else max(0, self._lifetime_s(directives, date))
        self.fresh_until = min(latest, self.generated_at + lifetime_s)
        # A client's `max-stale` must not bring back an object that has been deleted.
        self.must_revalidate = directives.must_revalidate or self.object_ttl_s is not None

        def stale_until(window_s: int) -> float:
            """Return until when the response may be served stale, or 0 if the window is empty."""
            return min(latest, self.fresh_until + window_s) if window_s else 0

        self.stale_while_revalidate_until = stale_until(directives.stale_while_revalidate_s)
        self.stale_if_error_until = stale_until(directives.stale_if_error_s)

        self.headers = without(self.headers, {b"age", *directives.private_headers})
        self.tags = _cache_tags(self.headers)

    def _initial_age_s(self, now: float, date: float, requested_at: float) -> float:
        """Return how old the response is on arrival (4.2.3). `date` is the time in its Date header."""
        age_header = combined_value(self.headers, b"age") or b"0"
        reported_age_s = int(age_header) if match_age(age_header) else INVALID_AGE_S
        apparent_age_s = max(0, now - date)
        corrected_age_s = reported_age_s + now - requested_at
        return max(apparent_age_s, corrected_age_s)

    def _lifetime_s(self, directives: ResponseDirectives, date: float) -> int:
        """Return the freshness lifetime (4.2.1). `date` is the time in the response's Date header.

        The first source that applies decides: the directives, Expires, `object_ttl_s`, or a tenth of the time since
        Last-Modified. The result is 0 if none applies, and negative if Expires precedes `date`.
        """
        if directives.lifetime_s is not None:
            return directives.lifetime_s
        expires = combined_value(self.headers, b"expires")
        if directives.is_cache_control and expires is not None:  # a targeted field overrides Expires too
            return int((http_date(expires) or 0) - date)  # an invalid date means already expired
        if self.object_ttl_s is not None:
            is_object = self.status == 200 and combined_value(self.headers, b"etag")  # not an error or a listing
            return self.object_ttl_s if is_object else 0
        last_modified = combined_value(self.headers, b"last-modified")
        if last_modified and (self.status in HEURISTICALLY_CACHEABLE or directives.public):
            unchanged_s = date - (http_date(last_modified) or date)
            return min(HEURISTIC_LIFETIME_MAX_S, int(unchanged_s / HEURISTIC_LIFETIME_DIVISOR))
        return 0

    def prepare_for_hits(self, cache_status_prefix: bytes) -> None:
        """Set `size_bytes`, and for a 200 response `encoded_head`. The body must be complete.

        `cache_status_prefix` is the value of a hit's Cache-Status header up to and including `ttl=`. The encoded head
        ends there, and each hit appends the remaining TTL, the Age header and the blank line.
        """
        if self.status == 200:
            head = encode_head(b"HTTP/1.1 200 OK\r\n", without(self.headers, (b"content-length",)))
            last_headers = b"content-length: %d\r\ncache-status: %b" % (len(self.body), cache_status_prefix)
            self.encoded_head = head.removesuffix(b"\r\n") + last_headers
        # The head counts twice, because `headers` holds the same data.
        self.size_bytes = len(self.body) + 2 * len(self.encoded_head) + ENTRY_OVERHEAD_BYTES

    def freshen(self, headers: Headers, requested_at: float) -> None:
        """Update the response with the headers of a 304, or of the response to a HEAD request (3.2).

        Its freshness is computed again. `requested_at` is when the request that brought `headers` was sent.
        """
        updated = {name for name, _ in headers} - BODY_HEADERS
        self.headers = without(self.headers, updated) + [header for header in headers if header[0] in updated]
        self.compute_freshness(requested_at)

    def may_be_shared(self, exchange: Exchange) -> bool:
        """Return whether this response to `exchange`, with the headers that it has now, may be served to others.

        RFC 9111 would allow that for a response that sets a cookie (7.3), but the cookie may be one client's session.
        """
        if combined_value(self.headers, b"set-cookie") is not None:
            return False
        vary = _vary_names(self.headers)
        recorded_names = {name for name, _ in self.vary}  # a 304 may have added others to Vary
        if vary & UNCACHEABLE_VARY or not vary <= recorded_names:
            return False
        if b"cookie" not in vary and combined_value(exchange.headers, b"cookie") and not self._is_meant_for_caches():
            return False  # the service may have checked a session
        authorized = exchange.consumer is not None or bool(exchange.header(b"authorization"))
        status_understood = self.status in HEURISTICALLY_CACHEABLE
        return self.directives().may_store(authorized=authorized, status_understood=status_understood)

    def _is_meant_for_caches(self) -> bool:
        """Return whether the response, or a route to a bucket, says how to cache it, so that nothing is guessed."""
        directives = self.directives()
        return (
            directives.public
            or directives.no_cache
            or directives.lifetime_s is not None
            or (directives.is_cache_control and combined_value(self.headers, b"expires") is not None)
            or self.object_ttl_s is not None
        )

    def matches(self, exchange: Exchange) -> bool:
        """Return whether this is the variant that a request selects (4.1)."""
        for name, stored in self.vary:
            requested = combined_value(exchange.headers, name)
            if requested != stored and _canonical_value(name, requested) != _canonical_value(name, stored):
                return False
        return self.scope == request_scope(exchange)

    def is_usable(self, now: float, request: CacheControl | None) -> bool:
        """Return whether it may be served without revalidation, given the request's directives if any (5.2.1)."""
        if request is None:
            return now < self.fresh_until
        is_too_old = request.has("max-age") and now - self.generated_at > (request.max_age or 0)
        if request.no_cache or is_too_old:
            return False
        if now < self.fresh_until:
            return self.fresh_until - now >= (request.min_fresh or 0)
        # The response is stale. `max-stale` may allow it, but never for so long that it could outlive a missed purge.
        stale_until = min(self.generated_at + PURGE_S, self.fresh_until + (request.max_stale or 0))
        return not self.must_revalidate and now < stale_until

    def render(self, exchange: Exchange, extra_headers: Headers) -> tuple[int, Headers, bytes]:
        """Return the status, headers and body for a request: the whole response, a range of it, 304 or 416.

        `extra_headers` are appended to the stored ones.
        """
        headers = [*without(self.headers, (b"content-length",)), *extra_headers]
        if self.status == 200 and self._is_not_modified(exchange):
            return 304, headers, b""
        status = self.status
        body = self.body
        if byte_range := self._requested_range(exchange):
            start, end = byte_range
            size = len(body)
            status = 206 if start < size else 416
            body = body[start:end]
            positions = b"%d-%d" % (start, end - 1) if body else b"*"
            headers.append((b"content-range", b"bytes %b/%d" % (positions, size)))
        if status != 204:
            headers.append((b"content-length", b"%d" % len(body)))
        return status, headers, body

    def _requested_range(self, exchange: Exchange) -> tuple[int, int] | None:
        """Return the start and exclusive end of the requested range, or None if the whole body is to be sent.

        The range cannot be satisfied if its start is not within the body.
        """
        if self.status != 200 or exchange.method != b"GET":
            return None
        requested = match_single_range(exchange.header(b"range"))
        if requested is None:
            return None
        if validator := exchange.header(b"if-range"):  # only parts of one version may be combined (RFC 9110, 13.1.5)
            name = b"etag" if validator.startswith(b'"') else b"last-modified"
            if validator != combined_value(self.headers, name):
                return None
        return resolve_byte_range(requested[1], requested[2], len(self.body))

    def _is_not_modified(self, exchange: Exchange) -> bool:
        """Return whether the request's preconditions show that the client has this response already."""

        def precondition(name: str) -> str | None:
            return exchange.header_text(name) if name in CACHE_PRECONDITIONS else None

        modified = combined_value(self.headers, b"last-modified") or combined_value(self.headers, b"date")
        etag = (combined_value(self.headers, b"etag") or b"").decode("latin-1")
        return evaluate_preconditions(precondition, etag, http_date(modified)) == 304


def storable_response(
    exchange: Exchange, status: int, headers: Headers, requested_at: float, targeted_fields: tuple[str, ...]
) -> CachedResponse | None:
    """Return a cache entry, still without its body, or None if storing it is forbidden (3) or useless.

    `requested_at` is when the request was sent. `targeted_fields` are the headers, such as CDN-Cache-Control, that
    override Cache-Control. A 206 that covers the whole body is stored as a 200.
    """
    if status == 206 and _range_is_whole_body(headers):  # media players request whole files as a range
        status = 200
        headers = without(headers, (b"content-range",))
    is_too_large = int(combined_value(headers, b"content-length") or 0) > ENTRY_BYTES_MAX
    if exchange.method != b"GET" or status in (206, 304) or is_too_large:
        return None
    request_directives = combined_value(exchange.headers, b"cache-control")
    if request_directives and parse_request_directives(request_directives.decode("latin-1")).no_store:
        return None
    vary = [(name, combined_value(exchange.headers, name)) for name in sorted(_vary_names(headers))]
    response = CachedResponse(request_scope(exchange), status, headers, targeted_fields, vary, exchange.object_ttl_s)
    if not response.may_be_shared(exchange):
        return None
    response.compute_freshness(requested_at)
    has_validator = combined_value(headers, b"etag") or combined_value(headers, b"last-modified")
    usable_until = max(response.fresh_until, response.stale_while_revalidate_until, response.stale_if_error_until)
    return response if has_validator or time() < usable_until else None


def request_scope(exchange: Exchange) -> tuple[object, ...]:
    """Return the part of a request's cache key besides its URL and Vary. The result is only compared for equality.

    It contains the route and the target as the client spelled it, but without the signature of a presigned URL. It
    also contains a scheme other than http, and any other host or path prefix that a proxy in front of the edge reports,
    because the service may use them in its response.
    """
    assert exchange.route is not None
    scope: tuple[object, ...] = (exchange.route.name, exchange.target)
    if exchange.unsigned_target:  # marked, so that a later route of this name cannot serve it without a signature
        scope = (exchange.route.name, exchange.unsigned_target, "presigned")
    if exchange.client.scheme == b"http" and exchange.special_headers.keys().isdisjoint(PROXY_HEADERS):
        return scope  # the usual case: plain HTTP, and no proxy in front of the edge

    # Collect every host and scheme that the client may have used. Only those that differ from the default count.
    hosts = {strip_port(exchange.proxy_header(b"x-forwarded-host"))}
    schemes = {exchange.proxy_header(b"x-forwarded-proto") or exchange.client.scheme}
    for name, value in FORWARDED_URL_PART.findall(exchange.proxy_header(b"forwarded")):
        if name.lower() == b"host":
            hosts.add(strip_port(value))
        else:
            schemes.add(value)
    other_hosts = hosts - {b"", strip_port(exchange.host)}
    other_schemes = schemes - {b"", b"http"}
    prefix = exchange.proxy_header(FORWARDED_PREFIX)
    if other_hosts or other_schemes or prefix:
        return *scope, other_hosts, other_schemes, prefix
    return scope


def _range_is_whole_body(headers: Headers) -> bool:
    """Return whether the Content-Range of a partial response covers the entire representation."""
    content_range = match_range_from_start(combined_value(headers, b"content-range") or b"")
    if content_range is None:
        return False
    last_position, size = map(int, content_range.groups())
    return last_position + 1 == size


def _cache_tags(headers: Headers) -> list[bytes]:
    """Return the tags in Cache-Tag and Surrogate-Key, which are separated by commas or spaces."""
    tag_lists = [value for name, value in headers if name in (b"cache-tag", b"surrogate-key")]
    return b" ".join(tag_lists).replace(b",", b" ").split()


def _vary_names(headers: Headers) -> set[bytes]:
    """Return the header names that a response's Vary lists, in lower case."""
    vary = combined_value(headers, b"vary") or b""
    return {name.strip().lower() for name in vary.split(b",")} - {b""}


def _canonical_value(name: bytes, value: bytes | None) -> list[bytes] | None:
    """Return a form in which equivalent header values are equal. Order and case are ignored only in Accept-*."""
    if value is None:
        return None
    members = [member.strip() for member in value.split(b",")]
    return sorted(member.lower() for member in members) if name.startswith(b"accept-") else members
