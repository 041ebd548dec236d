// The helpers of the official JavaScript client. The argument is the step to run: before or after.
const assert = require("node:assert/strict");
const { Client } = require("@elastic/elasticsearch");

const client = new Client({ node: process.env.ELASTICSEARCH_URL });
const index = "numbers";
const COUNT = 250;

async function load(first) {
  const datasource = Array.from({ length: COUNT }, (_, offset) => ({ n: first + offset, even: offset % 2 === 0 }));
  const onDocument = (document) => ({ index: { _index: index, _id: String(document.n) } });
  const result = await client.helpers.bulk({ datasource, onDocument, flushBytes: 4000, refreshOnCompletion: index });
  assert.deepEqual([result.successful, result.failed], [COUNT, 0]);
}

async function check(total) {
  const [document] = await client.helpers.search({ index, query: { term: { n: 7 } } });
  assert.equal(document.n, 7);
  assert.deepEqual(await client.getSource({ index, id: "8" }), { n: 8, even: true });

  const seen = new Set();
  for await (const { n } of client.helpers.scrollDocuments({ index, size: 60, query: { match_all: {} } })) seen.add(n);
  assert.equal(seen.size, total);
  for await (const page of client.helpers.scrollSearch({ index, size: 2, sort: "n" })) {
    assert.deepEqual(page.documents.map(({ n }) => n), [0, 1]);
    await page.clear();
  }

  const searches = client.helpers.msearch();
  const results = await Promise.all([3, 4].map((n) => searches.search({ index }, { query: { term: { n } } })));
  searches.stop();
  assert.deepEqual(results.map(({ documents }) => documents[0].n), [3, 4]);
}

const steps = {
  async before() {
    await client.indices.create({ index, settings: { number_of_shards: 3 } });
    await load(0);
    await check(COUNT);
  },
  async after() {
    await check(COUNT);
    await load(COUNT);
    await check(2 * COUNT);
    const onDocument = (n) => (n === 1 ? [{ update: { _index: index, _id: "1" } }, { doc: { seen: true } }] : { delete: { _index: index, _id: "2" } });
    assert.equal((await client.helpers.bulk({ datasource: [1, 2], onDocument })).successful, 2);
    assert.equal(await client.exists({ index, id: "2" }), false);
  },
};

steps[process.argv[2]]().finally(() => client.close());
