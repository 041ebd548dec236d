// A BullMQ worker whose periodic tasks all run every second or sooner, and a producer of one job.
const { setTimeout: sleep } = require("node:timers/promises");
const { Queue, QueueEvents, Worker } = require("bullmq");
const Redis = require("ioredis");

const [mode, name, prefix] = process.argv.slice(2);
const connection = new Redis(process.env.REDIS_URL, { maxRetriesPerRequest: null });

async function work() {
  await sleep(500); // The worker renews its lock meanwhile.
  await connection.set("application:done", 1);
}

async function enqueue() {
  const queue = new Queue(name, { connection, prefix });
  await queue.add("work", {});
  await queue.close();
  connection.disconnect();
}

if (mode === "worker") {
  new Worker(name, work, { connection, prefix, stalledInterval: 500, lockRenewTime: 200, drainDelay: 1 });
  new QueueEvents(name, { connection, prefix, blockingTimeout: 1000 });
} else {
  enqueue();
}
