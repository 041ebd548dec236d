"""Gives an experiment its journeys."""

from __future__ import annotations

from tenfold.chaos.nemesis.client_links import ClientLinks
from tenfold.chaos.nemesis.effects import Effect
from tenfold.chaos.selftest.experiment.options import Options
from tenfold.chaos.selftest.journeys.catalog import load_journeys
from tenfold.chaos.selftest.journeys.journey import LONG_DEADLINE_S
from tenfold.chaos.selftest.journeys.runner import JourneyRunner
from tenfold.chaos.selftest.sequences.catalog import services_of
from tenfold.chaos.selftest.tap.connections import follow_partitions
from tenfold.chaos.selftest.workloads.generic.interface import WorkloadContext
from tenfold.client.client import Client
from tenfold.client.clusters import create_client
from tenfold.cluster.handle import ClusterHandle

REPLICAS_MIN = 3


def suits_journeys(options: Options) -> bool:
    """Return whether the cluster is meant to keep its data. A journey would blame its call for an expected loss."""
    return options.sync and min(options.nodes, options.replicas) >= REPLICAS_MIN


def create_journeys(
    options: Options, cluster: ClusterHandle, links: ClientLinks | None, context: WorkloadContext
) -> JourneyRunner:
    def new_client() -> Client:
        return follow_partitions(create_client(cluster, deadline_s=LONG_DEADLINE_S), links)

    programs = {service: load_journeys(service) for service in services_of(options.workloads)}
    has_clock_faults = options.has_effect(Effect.SKEWS_CLOCK)
    return JourneyRunner(
        context.recorder, programs, new_client, options.shards, options.seed, has_clock_faults=has_clock_faults
    )
