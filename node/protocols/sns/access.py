"""The rights that SNS requests need: on their topic, and on any queue to which they direct its messages.

Topics share the grants of queues. Publishing needs no right on the subscribed queues, because subscribing did.
"""

from __future__ import annotations

from tenfold.cluster.access.credential import Credential
from tenfold.cluster.access.grants import Right
from tenfold.node.faults.hook import RequestHook
from tenfold.node.protocols.aws.operations import Json
from tenfold.node.protocols.sns import arns
from tenfold.node.protocols.sns.attributes import dead_letter_queue
from tenfold.node.protocols.sns.management import requested_attributes, subscribed_queue


def topics_of(operation: str, parameters: Json) -> list[str]:
    """Return the name of the topic in a request that has the shape of its operation, if it names one."""
    return [] if operation in ("ListTopics", "ListSubscriptions") else [arns.topic_name(parameters)]


def authorize(hook: RequestHook, credential: Credential, operation: str, parameters: Json) -> None:
    """Raise PermissionDenied unless a credential may send a request."""
    hook.authorize(credential, operation, topics_of(operation, parameters))
    if operation == "Subscribe":
        credential.require(Right.WRITE, "queue", subscribed_queue(parameters))
    if queue := dead_letter_queue(requested_attributes(parameters)):
        credential.require(Right.WRITE, "queue", queue)
