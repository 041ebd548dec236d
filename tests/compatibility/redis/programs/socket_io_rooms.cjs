// socket.io's Redis adapter, in its classic and its sharded form: two servers reach each other's clients.
const assert = require("node:assert");
const { once } = require("node:events");
const { createServer } = require("node:http");
const { setTimeout: sleep } = require("node:timers/promises");
const { createAdapter, createShardedAdapter } = require("@socket.io/redis-adapter");
const Redis = require("ioredis");
const { Server } = require("socket.io");
const { io: connectClient } = require("socket.io-client");

const connectRedis = () => new Redis(process.env.REDIS_URL, { maxRetriesPerRequest: null }).on("error", () => {});

async function startServer(makeAdapter) {
  const http = createServer().listen(0, "127.0.0.1");
  await once(http, "listening");
  const server = new Server(http, { adapter: makeAdapter(connectRedis(), connectRedis()) });
  server.on("connection", (socket) => socket.join("lobby"));
  const client = connectClient(`http://127.0.0.1:${http.address().port}`);
  client.on("question", (answer) => answer("here"));
  await once(client, "connect");
  return { server, client };
}

// Messages are not stored, so this first waits until both servers have subscribed, as it would with any Redis.
async function check([first, second]) {
  for (const { server } of [first, second]) {
    while ((await server.fetchSockets().catch(() => [])).length < 2) await sleep(100);
  }
  const greeting = once(second.client, "greeting");
  first.server.to("lobby").emit("greeting", { text: "hello" });
  assert.deepStrictEqual(await greeting, [{ text: "hello" }]);
  assert.deepStrictEqual(await second.server.timeout(10000).emitWithAck("question"), ["here", "here"]);
}

async function main() {
  const pairs = [];
  for (const makeAdapter of [createAdapter, createShardedAdapter]) {
    pairs.push([await startServer(makeAdapter), await startServer(makeAdapter)]);
  }
  for (const pair of pairs) await check(pair);
  console.log("ready");
  await once(process.stdin, "data");
  for (const pair of pairs) await check(pair);
  console.log("done");
  process.exit(0);
}

main();
