"""The kinds of bug that a trace can show, each with a remedy. docs/explore.md lists them."""

from __future__ import annotations

from enum import Enum


class Cause(Enum):
    """`key` is what `--json` prints."""

    DUAL_WRITE = (
        "dual write",
        "Make the writes one transaction or script. Across services, store the second write as an outbox row in the "
        "transaction of the first, and let a relay deliver it at least once.",
    )
    LOST_UPDATE = (
        "lost update",
        "Change the value with one atomic operation, or write it only if it is still the one that was read (a version "
        "or an ETag), or lock it when you read it.",
    )
    CHECK_THEN_ACT = (
        "check then act",
        "Let the store check the condition with the write: a unique constraint, a conditional write, a lock on what "
        "the check reads, or a serializable transaction.",
    )
    STALE_CACHE_FILL = (
        "stale cache fill",
        "Fill the cache only under a lease that an invalidation revokes, or store a version and refuse an older one.",
    )
    NON_IDEMPOTENT_CONSUMER = (
        "non-idempotent consumer",
        "A message can arrive twice. Record its id in the same transaction as its effect, or derive the effect's key "
        "from that id.",
    )
    NON_IDEMPOTENT_RETRY = (
        "non-idempotent retry",
        "A failed call may have taken effect. Choose an idempotency key before the first attempt, or make the write "
        "conditional, so that repeating it changes nothing.",
    )
    RETRY_REFUSED = (
        "retry refused",
        "Store a unique token with the write, and after a refusal check whether the stored token is your own.",
    )
    EARLY_ACKNOWLEDGEMENT = (
        "early acknowledgement",
        "Remove or acknowledge a job only after its work has succeeded. Until then, keep it where a timeout or a "
        "restart returns it to the queue.",
    )
    LOCK_OUTLIVED = (
        "lock outlived",
        "A lock or a lease can expire while its holder is paused. Let the store refuse the late write, by a fencing "
        "token or a condition.",
    )
    PAGING_BY_OFFSET = (
        "paging by offset",
        "Page by key: order by a unique column, and ask for the rows after the last one that you have seen.",
    )
    IGNORED_PARTIAL_RESULT = (
        "ignored partial result",
        "Check whether a reply is complete, and continue or repeat the request until it is.",
    )
    FORGOTTEN_COMPENSATION = (
        "forgotten compensation",
        "Undo every step that may have taken effect, including the one whose call failed, and make each undo safe to "
        "repeat.",
    )
    IGNORED_ERROR = (
        "ignored error",
        "Once the retries are used up, fail openly or keep the work for later, and leave no step half done.",
    )
    STALE_READ = (
        "stale read",
        "Do not base a write on a read that may be stale. Read consistently, or let a condition of the write decide.",
    )
    ASSUMED_ORDER = ("assumed order", "Order the work by a version or a sequence number, not by its arrival.")
    DEADLOCK = (
        "deadlock",
        "Lock rows in the same order in every request, such as by their primary key, or retry the aborted transaction.",
    )
    UNKNOWN = ("unknown", "")

    def __init__(self, title: str, remedy: str) -> None:
        self.title = title
        self.key = title.replace(" ", "-")
        self.remedy = remedy
