<?php
// Both PHP extensions, their sessions, Symfony's adapter and Laravel's store. The arguments are the ports of two clients.
require 'Symfony/Component/Cache/autoload.php';
require 'Illuminate/Cache/autoload.php';

use Symfony\Component\Cache\Adapter\MemcachedAdapter;

function equal(mixed $got, mixed $want, string $what): void
{
    if ($got !== $want) {
        fwrite(STDERR, "$what: " . substr(json_encode($got), 0, 300) . "\n");
        exit(1);
    }
}

function connect(string $port, bool $isBinary): Memcached
{
    $client = new Memcached();
    $client->setOptions([Memcached::OPT_BINARY_PROTOCOL => $isBinary, Memcached::OPT_TCP_NODELAY => true]);
    $client->addServer('127.0.0.1', (int) $port);
    return $client;
}

[, $first, $second] = $argv;
$page = ['title' => 'Fulmar', 'body' => bin2hex(random_bytes(100000))];
foreach ([false, true] as $isBinary) {
    [$one, $other] = [connect($first, $isBinary), connect($second, $isBinary)];
    $name = $isBinary ? 'binary' : 'text';
    equal([$one->setMulti(['page' => $page, 'n' => 1], 60), $other->getMulti(['page', 'none', 'n'])], [true, ['page' => $page, 'n' => 1]], $name);
    $token = $one->get('page', null, Memcached::GET_EXTENDED)['cas'];
    equal([$other->cas($token, 'page', 1.5), $one->cas($token, 'page', 'lost'), $one->get('page')], [true, false, 1.5], "$name, cas");
    equal([$one->increment('n', 4), $other->decrement('n'), $one->touch('n', 5), $one->add('n', 0)], [5, 4, true, false], "$name, n");
    equal([count($one->getStats()), $one->flush(), $other->get('n')], [1, true, false], "$name, flush");
}

$old = new Memcache();
$old->addServer('127.0.0.1', (int) $first);
equal([$old->set('old', $page, MEMCACHE_COMPRESSED, 60), $old->get('old'), $old->delete('old')], [true, $page, true], 'memcache');

[$one, $other] = array_map(fn ($port) => new MemcachedAdapter(MemcachedAdapter::createConnection("memcached://127.0.0.1:$port")), [$first, $second]);
equal([$one->get('page', fn () => $page), $other->get('page', fn () => null)], [$page, $page], 'Symfony');
equal([$other->deleteItems(['page', 'none']), $one->hasItem('page'), $one->clear()], [true, false, true], 'Symfony, delete');

[$one, $other] = array_map(fn ($port) => new Illuminate\Cache\MemcachedStore(connect($port, false), 'app'), [$first, $second]);
equal([$one->putMany(['a' => 1, 'b' => $page], 60), $other->many(['a', 'b', 'c'])], [true, ['a' => 1, 'b' => $page, 'c' => null]], 'Laravel');
$lock = $one->lock('job', 10);
equal([$lock->get(), $other->lock('job', 10)->get(), $lock->release(), $other->increment('a')], [true, false, true, 2], 'Laravel, lock');

foreach ([$first, $second] as $visits => $port) {
    session_id('visitor');
    session_start(['save_handler' => 'memcached', 'save_path' => "127.0.0.1:$port", 'use_cookies' => 0, 'cache_limiter' => '']);
    equal($_SESSION['visits'] ?? 0, $visits, 'session');
    $_SESSION['visits'] = $visits + 1;
    session_write_close();
}
