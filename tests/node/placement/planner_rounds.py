"""Run the placement planner one round at a time."""

from tenfold.proto.gen.meta_pb2 import MetaCommand, SetRebalancing

START_REBALANCE = MetaCommand(set_rebalancing=SetRebalancing(on=True))


def decide_round(model, *silent, **options):
    return model.decision(model.up - set(silent), **options)


def apply_decision(model, decision):
    for command in decision.commands:
        model.command(command)
    model.follow()
