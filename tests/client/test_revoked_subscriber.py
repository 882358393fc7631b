"""A subscriber learns that its CURVE key is no longer accepted."""

import asyncio
import os
import signal

import pytest

import shmcache
from shmcache.client.pubsub import hub_link
from shmcache.client.routing.exchange import calling
from shmcache.errors import NotAuthorized
from shmcache.protocol.connections import curve
from shmcache.protocol.wire.clocks import now_us
from tests.support.instance import running_instance


@pytest.mark.slow
@pytest.mark.parametrize("roles", [[], ["hub", "router"]], ids=["running", "restarted"])
def test_a_revoked_key_is_an_error(roles, tmp_path, monkeypatch):
    monkeypatch.setattr(hub_link, "CHANNEL_CHECK_S", 0.25)
    server_secret, server_public = curve.generate(tmp_path / "server", "node")
    curve.generate(tmp_path / "clients", "other")
    secret, public = curve.generate(tmp_path / "clients", "app")
    options = {"client_key": str(secret), "server_key": str(server_public), "timeout": 30}

    async def run(instance, sync):
        async with (
            shmcache.aio.connect(instance.tcp, **options) as client,
            client.pubsub(ignore_subscribe_messages=True) as awaited,
        ):
            sync.subscribe("news")
            await awaited.subscribe("news")
            public.unlink()
            for pid in list(map(instance.child_pid, roles)):
                os.kill(pid, signal.SIGKILL)
            calls = awaited.get_message(timeout=30), asyncio.to_thread(sync.get_message, timeout=30)
            return await asyncio.gather(*calls, return_exceptions=True)

    with (
        running_instance(
            workers=1, channels=True, curve="on", server_key=str(server_secret), authorized=str(public.parent)
        ) as instance,
        shmcache.connect(instance.tcp, **options) as client,
        client.pubsub(ignore_subscribe_messages=True) as sync,
    ):
        (hello,) = client._ask_hub(calling("clock", open=True), list, None)
        assert hello["router"] is None and 0 < hello["us"] <= now_us()
        assert list(map(type, asyncio.run(run(instance, sync)))) == [NotAuthorized] * 2
