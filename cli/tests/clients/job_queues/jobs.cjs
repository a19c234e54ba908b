// Jobs of BullMQ, which print their numbers. Some are delayed, some fail once, and some are the parents of flows.
//
//     node jobs.cjs FOLDER work PORT
//     node jobs.cjs FOLDER add PORT FIRST COUNT
//     node jobs.cjs FOLDER keep-adding PORT FIRST
'use strict';

const assert = require('assert/strict');
const { createRequire } = require('module');

const [folder, action, port, first, count] = process.argv.slice(2);
const { FlowProducer, Queue, QueueEvents, Worker } = createRequire(`${folder}/`)('bullmq');
const [NAME, options] = [process.env.QUEUE ?? '{jobs}', { connection: { host: process.env.SERVER ?? '127.0.0.1', port: Number(port) } }];

async function work(job) {
    if (job.name === 'flaky' && job.attemptsMade === 0) throw new Error('once');
    if (job.name === 'parent') assert.deepEqual(Object.values(await job.getChildrenValues()), [-1, -1]);
    console.log(`done ${job.data}`);
    return job.data;
}

async function add() {
    const all = [new Queue(NAME, options), new FlowProducer(options), new QueueEvents(NAME, options)];
    const [queue, flows, events] = all;
    const child = { name: 'child', queueName: NAME, data: -1 };
    const retried = { attempts: 3, backoff: 20, removeOnComplete: 100 };
    await events.waitUntilReady();
    let job;
    for (let data = Number(first); data < Number(first) + Number(count); data++) {
        if (data % 50 === 1) await flows.add({ name: 'parent', queueName: NAME, data, children: [child, child] });
        else job = await queue.add(data % 50 === 2 ? 'flaky' : 'plain', data, { ...retried, delay: data % 50 === 3 ? 200 : 0 });
    }
    assert.equal(await job.waitUntilFinished(events, 120_000), job.data);
    await Promise.all(all.map(one => one.close()));
}

async function keepAdding() {
    const queue = new Queue(NAME, options).on('error', () => {});
    for (let data = Number(first); ; data++) {
        await queue.add('plain', data, { removeOnComplete: true }).then(() => console.log(`added ${data}`), () => {});
        await new Promise(resolve => setTimeout(resolve, 100));
    }
}

if (action === 'keep-adding') keepAdding();
else if (action === 'work') new Worker(NAME, work, { ...options, concurrency: 4 }).on('error', console.error);
else add();
