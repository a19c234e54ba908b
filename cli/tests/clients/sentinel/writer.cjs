// Increments a key for ever through the Sentinel client of ioredis or node-redis, and prints each result.
const [folder, library, ...ports] = process.argv.slice(2);
const Redis = require(`${folder}/node_modules/${library}`);
const { setTimeout: sleep } = require("node:timers/promises");

async function main() {
  const reads = "READ_AT_REPLICA" in process.env;
  const sentinels = ports.map((port) => ({ host: "127.0.0.1", port: Number(port) }));
  const client = library === "ioredis"
    ? new Redis({ sentinels, name: "mymaster", failoverDetector: true })
    : Redis.createSentinel({ sentinelRootNodes: sentinels, name: "mymaster", replicaPoolSize: reads ? 1 : 0 });
  const replica = reads && library === "ioredis" ? new Redis({ sentinels, name: "mymaster", role: "slave" }) : client;
  new Set([client, replica]).forEach((one) => one.on("error", console.error));
  if (library !== "ioredis") await client.connect();
  for (;;) {
    await client.incr(library).then((count) => console.log(`wrote ${count}`), console.error);
    if (reads) await replica.get(library).then((count) => count && console.log("read"), console.error);
    await sleep(20);
  }
}

main();
