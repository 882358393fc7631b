// node counter.js MODE PORT...; see test_real_clients.py.
const redis = require("redis");
const [mode, ...ports] = process.argv.slice(2);
const nodes = ports.map((port) => ({ url: `redis://127.0.0.1:${port}` }));

(async () => {
  const client = mode === "cluster" ? redis.createCluster({ rootNodes: nodes }) : redis.createClient(nodes[0]);
  client.on("error", () => {});
  await client.connect();
  for await (const key of require("readline").createInterface({ input: process.stdin })) {
    console.log(await client.incr(key).catch(String));
  }
})();
