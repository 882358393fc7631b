<?php
// phpredis. `clients.py` describes the arguments, input and output.
$clients = [];
foreach (array_slice($argv, 1) as $at => $path) {
    $clients[$at] = new Redis();
    $clients[$at]->connect($at == 0 ? "shm://$path" : $path);
}
$keys = array_map(fn($at) => 'key:' . $at * 7 % 1000, range(0, 999));
$tens = array_chunk($keys, 10);
$value = str_repeat('v', 64);
$works = [
    'get' => fn($redis, $at) => $redis->get($keys[$at % 1000]),
    'set' => fn($redis, $at) => $redis->set($keys[$at % 1000], $value),
    'mget' => fn($redis, $at) => $redis->mget($tens[$at % 100]),
    'mix' => function ($redis, $at) use ($tens, $value) {
        $ten = $tens[$at % 100];
        for ($read = 0; $read < 9; $read++) $redis->get($ten[$read]);
        return $redis->set($ten[9], $value);
    },
];
while ($line = fgets(STDIN)) {
    [$target, $work, $calls] = explode(' ', trim($line));
    [$redis, $step, $times] = [$clients[$target], $works[$work], []];
    for ($at = 0; $at < $calls; $at++) {
        $began = hrtime(true);
        $reply = $step($redis, $at);
        $times[] = hrtime(true) - $began;
        if (!$reply) throw new RuntimeException("$work failed");
    }
    echo shmcache_stats()['local'], ' ', implode(' ', $times), "\n";
}
