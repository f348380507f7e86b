<?php
// Calls Pusher's library for PHP. Each line of input is a call's name and arguments, and each of output its result.
declare(strict_types=1);

require $argv[1];

$pusher = new Pusher\Pusher('app-key', 'app-secret', '1', ['host' => '127.0.0.1', 'port' => (int) $argv[2], 'useTLS' => false]);
$calls = [
    'authorize' => fn($socket, $channel) => json_decode($pusher->authorizeChannel($channel, $socket)),
    'join' => fn($socket, $channel, $user) => json_decode($pusher->authorizePresenceChannel($channel, $socket, $user)),
    'trigger' => fn($channels, $number) => $pusher->trigger($channels, 'number', $number, ['idempotency_key' => "n$number"]),
    'get' => fn($path, $params) => $pusher->get($path, $params, true),
    'post' => fn($path) => $pusher->post($path, '{}'),
    'ban' => fn($user) => $pusher->terminateUserConnections($user),
];
while ($line = fgets(STDIN)) {
    [$name, $arguments] = json_decode($line, true);
    try {
        $result = [200, $calls[$name](...$arguments)];
    } catch (Pusher\ApiErrorException $error) {
        $result = [$error->getCode(), $error->getMessage()];
    }
    echo json_encode($result), "\n";
}
