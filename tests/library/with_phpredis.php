<?php
// phpredis with its adapter. The argument is a port or a Unix socket.
function check($found, $expected) {
    if ($found !== $expected) throw new RuntimeException(var_export($found, true) . ' is not ' . var_export($expected, true));
}

function open($how) {
    global $argv;
    $redis = new Redis();
    $argv[1][0] == '/' ? $redis->$how("shm://$argv[1]") : $redis->$how('shm://127.0.0.1', (int)$argv[1], 20);
    return $redis;
}

open('connect')->flushAll();
for ($turn = 1; $turn <= 600; $turn++) {
    $redis = open($turn % 10 ? 'pconnect' : 'connect');
    check($redis->pipeline()->get('missing')->incr('n')->get('n')->exec(), [false, $turn, "$turn"]);
    check($redis->get('n'), "$turn");
}
$redis->set('large', $large = str_repeat('x', 300000));
check($redis->mget(['large', 'missing']), [$large, false]);
check([$redis->hGet('n', 'field'), substr($redis->getLastError(), 0, 9)], [false, 'WRONGTYPE']);
check($redis->multi()->get('n')->exec(), ['600']);
$redis->select(1);
check($redis->get('n'), false);
// phpredis reconnects and selects its database again.
check(open('connect')->rawCommand('CLIENT', 'KILL', 'ID', $redis->rawCommand('CLIENT', 'ID')), 1);
usleep(300000);
check([$redis->get('n'), $redis->set('n', 'again'), $redis->get('n')], [false, true, 'again']);
try {
    @(new Redis())->connect('shm:///no/such/socket');
    check('connected', 'refused');
} catch (RedisException $error) {
}
echo shmcache_stats()['local'], ' ', shmcache_stats()['reason'], "\n";
