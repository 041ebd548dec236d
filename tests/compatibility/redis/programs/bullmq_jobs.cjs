// BullMQ: plain, delayed, prioritized and retried jobs, a flow, and the events of a queue.
const assert = require("node:assert");
const { once } = require("node:events");
const { FlowProducer, Queue, QueueEvents, Worker } = require("bullmq");
const Redis = require("ioredis");

const connect = () => new Redis(process.env.REDIS_URL, { maxRetriesPerRequest: null }).on("error", () => {});

async function work(job) {
  if (job.name === "flaky" && job.attemptsMade === 0) throw new Error("the first attempt fails");
  if (job.name === "sum") return Object.values(await job.getChildrenValues()).reduce((a, b) => a + b);
  await job.updateProgress(50);
  return 2 * job.data.number;
}

async function main() {
  const queue = new Queue("numbers", { connection: connect() });
  const flows = new FlowProducer({ connection: connect() });
  const events = new QueueEvents("numbers", { connection: connect() });
  const worker = new Worker("numbers", work, { connection: connect(), concurrency: 4 });
  for (const emitter of [queue, flows, events, worker]) emitter.on("error", () => {}); // They reconnect.
  await events.waitUntilReady();
  const results = (jobs) => Promise.all(jobs.map((job) => job.waitUntilFinished(events)));

  async function runJobs() {
    const children = [1, 2].map((number) => ({ name: "double", queueName: "numbers", data: { number } }));
    const jobs = [
      await queue.add("double", { number: 1 }),
      await queue.add("double", { number: 2 }, { delay: 100 }),
      await queue.add("double", { number: 3 }, { priority: 5 }),
      await queue.add("flaky", { number: 4 }, { attempts: 2, backoff: 50 }),
      (await flows.add({ name: "sum", queueName: "numbers", children })).job,
    ];
    assert.deepStrictEqual(await results(jobs), [2, 4, 6, 8, 6]);
  }

  await runJobs();
  await queue.pause();
  const numbers = [...Array(50).keys()];
  const waiting = await queue.addBulk(numbers.map((number) => ({ name: "double", data: { number } })));
  console.log("ready");
  await once(process.stdin, "data");

  await queue.resume();
  assert.deepStrictEqual(await results(waiting), numbers.map((number) => 2 * number));
  await runJobs();
  assert.deepStrictEqual(await queue.getJobCounts("completed", "failed"), { completed: 64, failed: 0 });
  await worker.close();
  await queue.obliterate();
  console.log("done");
  process.exit(0);
}

main();
