"""A refusal reaches the caller of a blocking client without the frames of the background thread."""

import traceback

import pytest

from tenfold.client.core.sync_wrapper import Loop
from tenfold.cluster.errors import TenfoldError
from tenfold.cluster.local.local_cluster import LocalCluster


@pytest.mark.parametrize("is_in_callback", [False, True])
def test_only_the_frames_of_the_library_are_left_out(tmp_path, is_in_callback):
    async def callback():
        await cluster.status()

    cluster, loop = LocalCluster(dir=tmp_path), Loop()
    with pytest.raises(TenfoldError, match="contains no cluster") as raised:
        loop.run(callback() if is_in_callback else cluster.status())
    loop.stop()
    functions = {frame.name for frame in traceback.extract_tb(raised.tb)}
    assert functions & {"callback", "status"} == ({"callback", "status"} if is_in_callback else set())
