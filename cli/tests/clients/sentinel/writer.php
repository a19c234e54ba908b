<?php
// Increments a key for ever at the master that phpredis finds, and prints each result. As in a web request, each write asks anew.
for ($turn = 0;; $turn++) {
    usleep(20000);
    $port = (int) $argv[1 + $turn % ($argc - 1)];
    try {
        $sentinel = version_compare(phpversion('redis'), '6', '<')
            ? new RedisSentinel('127.0.0.1', $port)
            : new RedisSentinel(['host' => '127.0.0.1', 'port' => $port]);
        if ($master = $sentinel->getMasterAddrByName('mymaster')) {
            $client = new Redis();
            $client->connect($master[0], (int) $master[1]);
            echo ($count = $client->incr('phpredis')) ? "wrote $count\n" : '';
        }
        foreach (getenv('READ_AT_REPLICA') ? ($sentinel->slaves('mymaster') ?: []) : [] as $replica) {
            $client = new Redis();
            $client->connect($replica['ip'], (int) $replica['port']);
            echo $client->get('phpredis') ? "read\n" : '';
        }
    } catch (RedisException $error) {
        fwrite(STDERR, $error->getMessage() . "\n");
    }
}
