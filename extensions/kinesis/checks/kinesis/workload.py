"""The `kinesis` workload: producers put records into one stream, and one consumer reads all of its shards.

Every accepted record must arrive, in the order of its partition key. It must not arrive again once the
consumer's checkpoint has passed it.
"""

from functools import partial

from tenfold.chaos.selftest.checkers.delivery import DELIVERY_GUARANTEES, check_delivery
from tenfold.chaos.selftest.workloads.generic.delivery import DeliveryOptions, DeliveryWorkload
from tenfold.chaos.selftest.workloads.generic.interface import WorkloadContext, WorkloadSpec

CALLS_PER_S = 80
OPTIONS = DeliveryOptions(
    producers=3,
    consumers=1,
    batch_sizes=(1, 3, 10),
    hidden_ms=(0,),  # Kinesis has no visibility timeout.
    outstanding_max=300,
    lane_name="rides-{}-{}".format,
)


class KinesisWorkload(DeliveryWorkload):
    """The delivery workload on one Kinesis stream, which has a Kinesis shard for each producer.

    The base class creates one stream, which it calls a lane, per shard of the cluster. It is told that there is only
    one, because the shards of a single stream already spread over the cluster.
    """

    def __init__(self, context: WorkloadContext) -> None:
        assert context.processes is not None
        # boto3 is optional, so it is imported only when this workload runs.
        from tenfold.extensions.kinesis.checks.kinesis.channel import KinesisChannel

        self._channel = KinesisChannel(context.processes.variables, shard_count=OPTIONS.producers)
        one_lane = context._replace(shards=1, rate_per_s=context.processes.intensity * CALLS_PER_S)
        super().__init__(one_lane, lambda client: self._channel, OPTIONS)
        self._lanes[0].shard = None  # Its requests may go to any shard.

    async def close(self) -> None:
        self._channel.close()


WORKLOAD = WorkloadSpec(
    KinesisWorkload,
    partial(check_delivery, knows_shards=False),
    simulated=False,
    libraries=["boto3"],
    guarantees=DELIVERY_GUARANTEES,
)
