"""Parses and evaluates bucket policies. An element that cannot be enforced is refused when the policy is set.

The cluster appears as one AWS account, ACCOUNT. The cluster's owner, whose user name is `USER`, is the root of that
account, and each named credential is an IAM user in it. A Deny may also name a credential as the role that STS offers.

https://docs.aws.amazon.com/AmazonS3/latest/userguide/access-policy-language-overview.html
"""

import json
import re
import time
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from enum import Enum
from functools import lru_cache
from typing import TYPE_CHECKING, NamedTuple

from tenfold.cluster.protocols import USER
from tenfold.extensions.s3.policies.actions import POLICY_ACTIONS
from tenfold.extensions.s3.policies.arns import ACCOUNT, bucket_arn
from tenfold.extensions.s3.policies.conditions import (
    OBJECT_TAG,
    QUERY_KEYS,
    Condition,
    malformed,
    matches_wildcard,
    parse_conditions,
    parse_strings,
)

if TYPE_CHECKING:
    from tenfold.node.protocols.http.server import Request

POLICY_BYTES_MAX = 20 * 1024
ROOT_ARN = f"arn:aws:iam::{ACCOUNT}:root"
USER_ARN_PREFIX = f"arn:aws:iam::{ACCOUNT}:user/"
ROLE_ARN_PREFIX = f"arn:aws:iam::{ACCOUNT}:role/"
ROLE = re.compile(rf"arn:aws:(?:iam::{ACCOUNT}:role/(?:.*/)?|sts::{ACCOUNT}:assumed-role/)([^/]+)(?:/[^/]+)?")
"""The ARN of a role, or of one of its sessions. The group is the role's name."""
EVERYONE = "*"
PRINCIPAL = re.compile(r"\*|[0-9]{12}|arn:[a-z-]+:(iam|sts)::[^:*?]+:[^*?]+")
STATEMENT_ELEMENTS = frozenset(
    ("Sid", "Effect", "Principal", "NotPrincipal", "Action", "NotAction", "Resource", "NotResource", "Condition")
)


class Effect(Enum):
    """Whether a statement allows or denies what it applies to."""

    ALLOW = "Allow"
    DENY = "Deny"


class Selector(NamedTuple):
    """The values of an element such as Action, and whether it was written as NotAction."""

    values: frozenset[str]
    is_negated: bool

    def selects(self, *, is_listed: bool) -> bool:
        """Return whether the element applies to an action, resource or user. `is_listed` says if `values` match it."""
        return (not is_listed) if self.is_negated else is_listed


class AccessRequest(NamedTuple):
    """What a policy is asked: may this user perform this action on this resource?"""

    user: str
    """The name of a credential, `USER` for the cluster's owner, or "" for an anonymous request."""
    action: str
    resource: str
    context: Mapping[str, str]
    """The values of the condition keys, by their names in lower case."""
    settled_keys: frozenset[str] = frozenset()
    """Condition keys that were checked when this request's multipart upload was created, and that later requests of the
    upload do not carry. A condition on one of them never refuses this request."""
    is_s3: bool = True
    """A request of another protocol has no `s3:` keys but those of a listing. A condition on any other fails closed."""
    unknown_keys: frozenset[str] = frozenset()
    """Further condition keys whose values the caller cannot tell. A condition on one of them fails closed."""


def sender_context(user: str) -> dict[str, str]:
    """Return the values of the `aws:` condition keys that every protocol has. `user` is "" if it is anonymous."""
    now_s = time.time()
    values = {
        "aws:currenttime": time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(now_s)),
        "aws:epochtime": str(int(now_s)),
    }
    if user:
        values["aws:principalaccount"] = ACCOUNT
        values["aws:principalarn"] = ROOT_ARN if user == USER else USER_ARN_PREFIX + user
        values["aws:principalisawsservice"] = "false"
        values["aws:username"] = user
    return values


def global_context(request: Request, user: str) -> dict[str, str]:
    """Return the values of the `aws:` condition keys that an HTTP request has."""
    values = {
        "aws:referer": request.headers.get("referer"),
        "aws:securetransport": "true" if request.scheme == "https" else "false",
        "aws:sourceip": request.remote,
        "aws:useragent": request.headers.get("user-agent"),
    }
    return sender_context(user) | {key: value for key, value in values.items() if value is not None}


def _names_role(arns: Iterable[str], user: str) -> bool:
    """Return whether any ARN is that of the user's role, with whatever path, or of one of its sessions."""
    return any(role[1] == user for role in map(ROLE.fullmatch, arns) if role)


@dataclass(frozen=True, slots=True)
class Statement:
    """One statement of a policy. The wildcards in its actions are already expanded."""

    effect: Effect
    principals: Selector
    actions: Selector
    resources: Selector
    conditions: tuple[Condition, ...]

    def applies_to(self, question: AccessRequest) -> bool:
        """Return whether the action, the resource and the user all match, and every condition is met."""
        has_resource = any(matches_wildcard(question.resource, pattern) for pattern in self.resources.values)
        return (
            self.actions.selects(is_listed=question.action in self.actions.values)
            and self.resources.selects(is_listed=has_resource)
            and self.principals.selects(is_listed=self._lists_user(question.user))
            and all(self._is_met(condition, question) for condition in self.conditions)
        )

    def _is_met(self, condition: Condition, question: AccessRequest) -> bool:
        """Evaluate a condition. One on a key in `settled_keys` holds for an Allow and fails for a Deny."""
        if condition.key in question.settled_keys:
            return self.effect is Effect.ALLOW
        is_s3_only = condition.key.startswith("s3:") and condition.key not in QUERY_KEYS
        if condition.key in question.unknown_keys or (is_s3_only and not question.is_s3):
            return self.effect is Effect.DENY
        if condition.key == "aws:principalarn" and self.effect is Effect.DENY and question.user:
            as_role = {condition.key: ROLE_ARN_PREFIX + question.user}
            is_role = condition.holds(as_role) or _names_role(condition.values, question.user)
            return condition.holds(question.context) or (is_role and not condition.is_negated)
        return condition.holds(question.context)

    def _lists_user(self, user: str) -> bool:
        """Return whether the user is among the principals. As on AWS, denying the account denies all its users."""
        names = {EVERYONE}
        if user:
            names.add(USER_ARN_PREFIX + user)
        denies_account = self.effect is Effect.DENY and not self.principals.is_negated
        if user == USER or (user and denies_account):
            names |= {ACCOUNT, ROOT_ARN}
        if denies_account and _names_role(self.principals.values, user):
            return True
        return not names.isdisjoint(self.principals.values)

    def may_deny(self, user: str, actions: frozenset[str]) -> bool:
        """Return whether it denies the user one of the actions, on some resource and under some conditions."""
        return (
            self.effect is Effect.DENY
            and self.principals.selects(is_listed=self._lists_user(user))
            and any(self.actions.selects(is_listed=action in self.actions.values) for action in actions)
        )

    @property
    def is_public(self) -> bool:
        """Whether it allows something to everyone, without a condition that limits who that is."""
        is_limited = any(condition.limits_senders for condition in self.conditions)
        return self.effect is Effect.ALLOW and EVERYONE in self.principals.values and not is_limited


@dataclass(frozen=True, slots=True)
class Policy:
    """A bucket's policy."""

    statements: tuple[Statement, ...] = ()

    def decide(self, question: AccessRequest) -> Effect | None:
        """Return DENY if any statement denies, or else ALLOW if any allows, or else None."""
        effects = {statement.effect for statement in self.statements if statement.applies_to(question)}
        if Effect.DENY in effects:
            return Effect.DENY
        return Effect.ALLOW if Effect.ALLOW in effects else None

    @property
    def is_public(self) -> bool:
        """Whether any statement allows something to everyone."""
        return any(statement.is_public for statement in self.statements)

    @property
    def reads_object_tags(self) -> bool:
        """Whether a decision may depend on the tags of the stored object."""
        conditions = (condition for statement in self.statements for condition in statement.conditions)
        return any(condition.key.startswith(OBJECT_TAG) for condition in conditions)


@lru_cache(256)
def parse_policy(text: str, bucket: str) -> Policy:
    """Parse the policy of a bucket. The empty text has no statements. Raises MalformedPolicy."""
    if not text:
        return Policy()
    try:
        document = json.loads(text, object_pairs_hook=_without_duplicates)
    except (ValueError, RecursionError) as error:
        raise malformed(f"The policy is not valid JSON: {error}") from None
    if not isinstance(document, dict):
        raise malformed("The policy must be a JSON object.")
    if unknown := sorted(document.keys() - {"Version", "Id", "Statement"}):
        raise malformed(f"The element {unknown[0]!r} is not supported.")
    if document.get("Version", "2008-10-17") not in ("2008-10-17", "2012-10-17"):
        raise malformed("Version must be 2012-10-17 or 2008-10-17.")
    statements = document.get("Statement")
    if not statements:
        raise malformed("The policy needs a Statement.")
    statements = statements if isinstance(statements, list) else [statements]
    return Policy(tuple(_parse_statement(statement, bucket) for statement in statements))


def _without_duplicates(pairs: list[tuple[str, object]]) -> dict[str, object]:
    """Build a JSON object. A repeated name is an error, because it would silently replace a restriction."""
    members: dict[str, object] = {}
    for name, value in pairs:
        if name in members:
            raise ValueError(f"{name!r} appears twice in one object")
        members[name] = value
    return members


def _parse_statement(statement: object, bucket: str) -> Statement:
    """Validate one statement of a policy, whose resources must be within `bucket`. Raises MalformedPolicy."""
    if not isinstance(statement, dict):
        raise malformed("Each Statement must be a JSON object.")
    if unknown := sorted(statement.keys() - STATEMENT_ELEMENTS):
        raise malformed(f"The element {unknown[0]!r} is not supported in a Statement.")
    if statement.get("Effect") not in ("Allow", "Deny"):
        raise malformed("Effect must be Allow or Deny.")
    effect = Effect(statement["Effect"])
    if effect is Effect.ALLOW and "NotPrincipal" in statement:
        raise malformed("NotPrincipal can be used only with the Effect Deny.")
    return Statement(
        effect,
        Selector(_parse_principals(_element_or_negation(statement, "Principal")), "NotPrincipal" in statement),
        Selector(_parse_actions(_element_or_negation(statement, "Action")), "NotAction" in statement),
        Selector(_parse_resources(_element_or_negation(statement, "Resource"), bucket), "NotResource" in statement),
        parse_conditions(statement.get("Condition", {})),
    )


def _element_or_negation(statement: Mapping[str, object], name: str) -> object:
    """Return the value of an element such as Action, or of NotAction. A statement must have exactly one."""
    if (name in statement) == (f"Not{name}" in statement):
        raise malformed(f"A Statement needs either {name} or Not{name}.")
    return statement.get(name, statement.get(f"Not{name}"))


def _parse_principals(element: object) -> frozenset[str]:
    """Return the AWS principals. No AWS service sends requests here, so a Service principal matches nothing."""
    if element == EVERYONE:
        return frozenset({EVERYONE})
    if not isinstance(element, dict) or not element:
        raise malformed('Principal must be "*" or an object with AWS or Service.')
    if unknown := sorted(element.keys() - {"AWS", "Service"}):
        raise malformed(f"The kind of Principal {unknown[0]!r} is not supported. Use AWS or Service.")
    by_kind = {kind: parse_strings("Principal", value) for kind, value in element.items()}
    for principal in by_kind.get("AWS", ()):
        if not PRINCIPAL.fullmatch(principal):
            raise malformed(
                f"The Principal {principal!r} must be *, an account, or an ARN such as {USER_ARN_PREFIX}NAME."
            )
    return frozenset(by_kind.get("AWS", ()))


def _parse_actions(element: object) -> frozenset[str]:
    """Return the actions that the patterns of an Action or NotAction element match.

    A pattern that matches no action is refused, since a misspelt action in a Deny would silently deny nothing.
    """
    actions: set[str] = set()
    for pattern in parse_strings("Action", element):
        matching = {action for action in POLICY_ACTIONS if matches_wildcard(f"s3:{action.lower()}", pattern.lower())}
        if not matching:
            raise malformed(f"The Action {pattern!r} is not supported.")
        actions |= matching
    return frozenset(actions)


def _parse_resources(element: object, bucket: str) -> frozenset[str]:
    """Return the resource patterns, all of which must be within the bucket."""
    arn = bucket_arn(bucket)
    patterns = parse_strings("Resource", element)
    for pattern in patterns:
        bucket_pattern = pattern.partition("/")[0]
        if not (bucket_pattern.startswith(bucket_arn("")) and matches_wildcard(arn, bucket_pattern)):
            raise malformed(f"The Resource {pattern!r} must be {arn} or start with {arn}/.")
    return frozenset(patterns)
