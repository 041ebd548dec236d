"""Walk botocore's service models, and build sample requests from them."""

import json
from functools import cache

import botocore.session

from tenfold.extensions.aws.protocols.aws import shapes

SAMPLES = {"string": "x", "integer": 1, "long": 1, "boolean": True, "blob": "AAAA", "timestamp": 1}


@cache
def model(service):
    return botocore.session.get_session().get_service_model(service)


def unwrap_required(shape):
    return shape.shape if isinstance(shape, shapes.Required) else shape


def walk_model(model_shape, our_shape, path=()):
    """Yield the path, botocore's shape and ours (or None) of an input and of all that is nested in what we support."""
    our_shape = unwrap_required(our_shape)
    yield path, model_shape, our_shape
    if isinstance(our_shape, shapes.Structure):
        for name, member in model_shape.members.items():
            yield from walk_model(member, our_shape.members.get(name), (*path, name))
    elif isinstance(our_shape, shapes.ListOf | shapes.MapOf):
        yield from walk_model(
            model_shape.member if model_shape.type_name == "list" else model_shape.value,
            our_shape.element,
            (*path, "*"),
        )


def walk_request(value, shape, path=(), steps=()):
    """Yield the model path, the actual steps and our shape of a request and of all that is nested in it."""
    shape = unwrap_required(shape)
    yield path, steps, shape
    if isinstance(shape, shapes.Structure):
        for name, member in value.items():
            yield from walk_request(member, shape.members[name], (*path, name), (*steps, name))
    elif isinstance(shape, shapes.ListOf | shapes.MapOf):
        for step in value if isinstance(value, dict) else range(len(value)):
            yield from walk_request(value[step], shape.element, (*path, "*"), (*steps, step))


def replace_at(request, steps, change):
    request = parent = json.loads(json.dumps(request))  # examples share parts
    for step in steps[:-1]:
        parent = parent[step]
    parent[steps[-1]] = change(parent.get(steps[-1]) if isinstance(parent, dict) else parent[steps[-1]])
    return request


def sample(shape):
    if shape.type_name == "list":
        return [sample(shape.member)]
    return SAMPLES.get(shape.type_name, {"x": "y"})
