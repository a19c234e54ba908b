// Writes for ever through ioredis's Sentinel client, and prints the port that has taken each write.
const [folder, ...ports] = process.argv.slice(2);
const Redis = require(`${folder}/node_modules/ioredis`);

const sentinels = ports.map((port) => ({ host: "127.0.0.1", port: Number(port) }));
// Without `failoverDetector`, which gives up for good if an announcement arrives while it reconnects.
const client = new Redis({ sentinels, name: "mymaster" });
client.on("error", () => {});
setInterval(() => client.incr("count").then(() => console.log(`wrote at ${client.stream.remotePort}`), () => {}), 50);
