<?php
// php counter.php LIBRARY MODE PORT...; see test_real_clients.py.
[, $library, $mode] = $argv;
$addresses = array_map(fn($port) => "127.0.0.1:$port", array_slice($argv, 3));
if ($library == "predis") {
    // Predis 1 is older than PHP 8.
    error_reporting(E_ERROR);
    require "Predis/autoload.php";
    $urls = array_map(fn($address) => "tcp://$address?timeout=5", $addresses);
    $options = ["sentinel" => ["replication" => "sentinel", "service" => "s0"], "cluster" => ["cluster" => "redis"]];
    $client = $mode == "plain" ? new Predis\Client($urls[0]) : new Predis\Client($urls, $options[$mode]);
} elseif ($mode == "cluster") {
    $client = new RedisCluster(null, $addresses, 5, 5);
} else {
    $client = new Redis();
    $client->connect("127.0.0.1", (int) $argv[3]);
}
while ($key = trim(fgets(STDIN))) {
    try {
        echo $client->incr($key), "\n";
    } catch (Exception $error) {
        echo json_encode($error->getMessage()), "\n";
    }
}
