"""Keys that contain a result of `secrets.token_urlsafe`, whose signs `-` and `_` fall elsewhere in every run."""

import base64
import random
from types import SimpleNamespace

import pytest

from tenfold.extensions.explorer.explore.running.clean_runs import _find_generic_operations
from tenfold.extensions.explorer.gating.ids_and_times import mask_for_shape, mask_ids
from tenfold.proto.gen.trace_pb2 import TracedRequest


@pytest.mark.parametrize("prefix", ["session:", "session_", "/sessions/"])
@pytest.mark.parametrize("size", [16, 32])
def test_nearly_all_tokens_get_the_same_mask(prefix, size):
    draw = random.Random(1).randbytes
    tokens = [base64.urlsafe_b64encode(draw(size)).rstrip(b"=").decode() for _ in range(1000)]
    assert sum(mask_ids(prefix + token) == f"{prefix}*" for token in tokens) > 950


@pytest.mark.parametrize(
    "name",
    [
        "socialaccount_socialapp_sites",
        "UserToOrganizationRoleLink",
        "_UserToOrganizationMember",
        "MAX_ITEMS_PER_ORDER_LINE",
    ],
)
def test_a_long_name_is_no_token(name):
    assert mask_ids(name) == name


def test_a_shape_keeps_the_mask_of_earlier_releases():
    assert mask_for_shape("session:83nE9uygFMiG9PMM9c4HNQY_awh__YKu") == "session:*_awh__YKu"


TOKEN, OTHER_TOKEN = "goq8H54WfAuIowqaBoESGGBkreqK70Fz", "I8rvWvMmT2hcuRtLOdc4hlnCSPO43nks"


@pytest.mark.parametrize(
    ("tokens", "call_site", "is_generic"),
    [
        pytest.param((TOKEN, OTHER_TOKEN), "app.py", True, id="the token varies"),
        pytest.param((TOKEN, TOKEN), "app.py", False, id="the token is fixed"),
        pytest.param((TOKEN, OTHER_TOKEN), None, False, id="the id of a finding has the resource"),
    ],
)
def test_tokens_whose_shapes_are_equal_by_chance_are_left_out_of_shapes(tokens, call_site, is_generic):
    def trace_with(token):
        message = TracedRequest(protocol="redis", operation="DEL", resources=[f"secret:{token}"])
        return SimpleNamespace(shapes={}, requests=[SimpleNamespace(message=message, call_site=call_site)])

    assert _find_generic_operations(list(map(trace_with, tokens))) == ({("redis", "DEL")} if is_generic else set())
