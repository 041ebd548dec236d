"""The background probe of queues."""

from tenfold.chaos.base.situations import Situation
from tenfold.chaos.selftest.checkers.guarantees import Guarantee
from tenfold.chaos.selftest.scenarios.scenario import InBackground, NoOccasion, Scenario, expect
from tenfold.chaos.selftest.scenarios.steps import (
    CLOCK_RATIO,
    SHORT_TIMER_S,
    USE_SMALL_LIMITS,
    eventually,
    observe_timer,
)
from tenfold.chaos.selftest.scenarios.trial import Trial
from tenfold.cluster.errors import Code, TenfoldError

RETENTION = Guarantee(
    "retention",
    "A message is deleted once it is older than the queue's `retention`, and a younger one is kept.",
    "A message outlives its retention during or after a fault, and a newer one takes its place in a full queue.",
    USE_SMALL_LIMITS,
    bug="queues-expire-early",
    service="queue",
)


async def expire_message(trial: Trial) -> None:
    """Counts hide an expired message at once. The queue has space for another only if it was really deleted."""
    queues = trial.client.queue
    queue = trial.new_name()

    async def is_empty() -> bool:
        return not (await queues.state(queue)).ready

    await queues.create(queue, retention=SHORT_TIMER_S, max_length=1)
    sent_at = trial.now_s()
    await queues.send(queue, "old")
    await observe_timer(trial, f"the retention of {SHORT_TIMER_S:g} s in {queue}", SHORT_TIMER_S, sent_at, is_empty)

    async def accepts_another() -> bool:
        nonlocal sent_at
        sent_at = trial.now_s()
        try:
            await queues.send(queue, "new")
        except TenfoldError as error:
            if error.code is not Code.QUEUE_FULL:
                raise
            return False  # The shard's time can go back a little in a failover.
        return True

    await eventually(accepts_another, f"an expired message still filled {queue}")
    bodies = [message.body for message in await queues.receive(queue, count=2)]
    may_have_expired = trial.now_s() - sent_at >= CLOCK_RATIO * SHORT_TIMER_S
    if not bodies and may_have_expired:
        raise NoOccasion("the newer message had expired too before it was received")
    expect(bodies, [b"new"], f"after its older message had expired, the content of {queue}")
    await queues.drop(queue)


BACKGROUND_PROBES = (
    Scenario(
        RETENTION, expire_message, "only the expired message was deleted", InBackground(Situation.QUEUE_RETENTION)
    ),
)
