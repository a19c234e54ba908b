// Increments a key for ever through the Sentinel client of ioredis or node-redis, and prints each result.
const [folder, library, ...ports] = process.argv.slice(2);
const Redis = require(`${folder}/node_modules/${library}`);
const { setTimeout: sleep } = require("node:timers/promises");

async function main() {
  const sentinels = ports.map((port) => ({ host: "127.0.0.1", port: Number(port) }));
  // ioredis runs without `failoverDetector`, which gives up for good if an announcement arrives while it reconnects.
  const client = library === "ioredis"
    ? new Redis({ sentinels, name: "mymaster" })
    : Redis.createSentinel({ sentinelRootNodes: sentinels, name: "mymaster" });
  client.on("error", console.error);
  if (library !== "ioredis") await client.connect();
  for (;;) {
    await client.incr(library).then((count) => console.log(`wrote ${count}`), console.error);
    await sleep(20);
  }
}

main();
