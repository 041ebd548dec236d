"""The background thread of `SyncLocalCluster`."""

import asyncio
import threading

import pytest

from tenfold.client.sync_cluster import SyncLocalCluster


def test_close_stops_the_thread_even_if_it_fails(monkeypatch):
    async def current_thread():
        await asyncio.sleep(0)
        return threading.current_thread()

    async def fail(_cluster):
        raise OSError("cannot close")

    cluster = SyncLocalCluster()
    thread = cluster._run(current_thread())
    monkeypatch.setattr(type(cluster._facade), "close", fail)
    with pytest.raises(OSError, match="cannot close"):
        cluster.close()
    thread.join(30)
    assert not thread.is_alive()


def test_an_interrupted_reset_warns_that_it_may_delete_later_writes(tmp_path, monkeypatch):
    def interrupt(work):
        work.close()
        raise KeyboardInterrupt

    cluster = SyncLocalCluster(dir=tmp_path)
    monkeypatch.setattr(cluster, "_run", interrupt)
    with pytest.raises(KeyboardInterrupt, match="may delete what you write"):
        cluster.reset()
