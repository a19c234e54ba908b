<?php
// Symfony's locks and tags, and Laravel's tags. The arguments are the ports of two clients; they may be equal.
require 'Symfony/Component/Cache/autoload.php';
require 'Symfony/Component/Lock/autoload.php';
require 'Illuminate/Cache/autoload.php';
require 'Illuminate/Redis/autoload.php';

use Symfony\Component\Cache\Adapter\RedisTagAwareAdapter;
use Symfony\Component\Lock\LockFactory;
use Symfony\Component\Lock\Store\RedisStore;

function equal(mixed $got, mixed $want, string $what): void
{
    if ($got !== $want) {
        fwrite(STDERR, "$what: " . json_encode($got) . "\n");
        exit(1);
    }
}

function connect(string $port): Redis
{
    $redis = new Redis();
    $redis->connect('127.0.0.1', (int) $port, 5, null, 0, 10);
    return $redis;
}

$ports = array_slice($argv, 1);
$numbers = range(0, 299);
$odd = array_values(array_filter($numbers, fn ($number) => $number % 2));

[$mine, $theirs] = array_map(fn ($port) => (new LockFactory(new RedisStore(connect($port))))->createLock('invoice'), $ports);
equal([$mine->acquire(), $theirs->acquire(), $theirs->acquireRead()], [true, false, false], 'a lock');
$mine->refresh(60);
$mine->release();
equal([$mine->acquireRead(), $theirs->acquireRead(), $theirs->acquire()], [true, true, false], 'a shared lock');

[$here, $there] = array_map(fn ($port) => new RedisTagAwareAdapter(connect($port), 'symfony'), $ports);
foreach ($numbers as $number) {
    $here->saveDeferred($here->getItem("page$number")->set($number)->tag(['pages', 'rest' . $number % 2]));
}
$left = fn () => array_values(array_filter($numbers, fn ($number) => $here->hasItem("page$number")));
equal([$here->commit(), $there->invalidateTags(['rest0']), $left()], [true, true, $odd], "Symfony's tags");
equal([$there->deleteItem('page1'), $there->invalidateTags(['pages']), $left()], [true, true, []], "Symfony's tags, all");

[$here, $there] = array_map(function ($port) {
    $redis = new Illuminate\Redis\RedisManager(null, 'phpredis', ['default' => ['host' => '127.0.0.1', 'port' => $port]]);
    return new Illuminate\Cache\Repository(new Illuminate\Cache\RedisStore($redis, 'laravel'));
}, $ports);
$tagged = fn ($number) => $here->tags(['pages', 'rest' . $number % 2]);
foreach ($numbers as $number) {
    $tagged($number)->put("page$number", $number, 600);
}
$there->tags(['rest0'])->flush();
equal(array_values(array_filter($numbers, fn ($number) => $tagged($number)->has("page$number"))), $odd, "Laravel's tags");
equal(count(connect($ports[0])->keys('laravel:*:page[0-9]*')), count($odd), 'keys after a flush');
