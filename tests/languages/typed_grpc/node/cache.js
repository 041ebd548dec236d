// Usage: node cache.js API_PROTO ADDRESS
// Each line of input names a method of the service Cache and its request, in JSON. Each response is printed as a line.
// No call is repeated, so the node must carry it through a failover.
const { createInterface } = require("node:readline");
const { promisify } = require("node:util");
const grpc = require("@grpc/grpc-js");
const { loadSync } = require("@grpc/proto-loader");

async function main(schema, address) {
  const api = grpc.loadPackageDefinition(loadSync(schema, { longs: Number, defaults: true })).tenfold.api.v1;
  const cache = new api.Cache(address, grpc.credentials.createInsecure());
  for await (const line of createInterface({ input: process.stdin })) {
    const { method, value = "", ...request } = JSON.parse(line);
    const response = await promisify(cache[method]).call(cache, { ...request, value: Buffer.from(value) });
    console.log(JSON.stringify({ ...response, value: response.value?.toString() }));
  }
  cache.close();
}

main(...process.argv.slice(2));
