"""The register workload through S3: boto3 writes and reads objects of all sizes."""

from __future__ import annotations

from dataclasses import replace

from tenfold.chaos.checkers.register import check_registers
from tenfold.chaos.workloads.generic.interface import WorkloadContext, WorkloadSpec
from tenfold.chaos.workloads.generic.register import RegisterOptions, RegisterWorkload
from tenfold.cluster.errors import invalid

OPTIONS = RegisterOptions(clients_per_key=3, operations_per_key=50, rate_per_s=60)


class S3Workload(RegisterWorkload):
    """Runs the register workload on S3Registers."""

    def __init__(self, context: WorkloadContext) -> None:
        assert context.processes is not None
        try:  # boto3 is optional
            from tenfold.chaos.workloads.blob.s3.store import S3Registers
        except ModuleNotFoundError as error:
            raise invalid("load", f"s3 needs {error.name}: pip install boto3") from None
        self._objects = S3Registers(
            context.processes.variables, context.slots[0].client.blob, context.shards, context.seed
        )
        options = replace(OPTIONS, rate_per_s=context.processes.intensity * OPTIONS.rate_per_s)
        super().__init__(context.recorder, [self._objects], context.shards, context.seed, options)

    async def open(self) -> None:
        await self._objects.open()

    async def read_back(self) -> None:
        """Read the data of every key, since a listing would not reveal lost data."""
        self._objects.always_read_data = True
        await super().read_back()

    async def close(self) -> None:
        self._objects.close()


WORKLOAD = WorkloadSpec(S3Workload, check_registers, simulated=False)
