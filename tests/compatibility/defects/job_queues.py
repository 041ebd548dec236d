"""Show the job queues' defects of docs/defects.md, against scratch servers on loopback.

python job_queues.py arq REDIS_PORT
python job_queues.py procrastinate POSTGRES_PORT, with the login and an empty database in PGUSER and PGDATABASE
"""

import asyncio
import sys

from reply_dropper import ReplyDropper


async def arq(proxy):
    from arq.connections import RedisSettings, create_pool

    pool = await create_pool(RedisSettings("127.0.0.1", proxy.port))
    for name, trigger in (("without a fault", None), ("without the reply to EXEC", b"\nEXEC\r")):
        proxy.trigger = trigger
        job = await pool.enqueue_job("send_mail", _queue_name=name)
        print(f"{name}: enqueue_job returns {job}, and the queue's length is {await pool.zcard(name)}")


async def procrastinate(proxy):
    from procrastinate import App
    from procrastinate.contrib.aiopg import AiopgConnector

    app = App(connector=AiopgConnector(host="127.0.0.1", port=proxy.port, sslmode="disable"))
    async with app.open_async():
        await app.schema_manager.apply_schema_async()
        for name, trigger in (("without a fault", None), ("without the reply", b"procrastinate_defer_jobs")):
            proxy.trigger = trigger
            await app.configure_task("send_mail", queue=name).defer_async()
            print(f"{name}: the queue's length is {len(list(await app.job_manager.list_jobs_async(queue=name)))}")


if __name__ == "__main__":
    program = {"arq": arq, "procrastinate": procrastinate}[sys.argv[1]]
    asyncio.run(program(ReplyDropper(int(sys.argv[2]))))
