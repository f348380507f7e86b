<?php
// The settings of server.php. They read the variables that a new Laravel project reads.

use Illuminate\Support\Facades\{Broadcast, Route};

$keys = fn ($name) => [
    'driver' => strtolower($name),
    'app_id' => env("{$name}_APP_ID"),
    'key' => env("{$name}_APP_KEY"),
    'secret' => env("{$name}_APP_SECRET"),
];
$reverb = ['host' => env('REVERB_HOST'), 'port' => env('REVERB_PORT'), 'scheme' => env('REVERB_SCHEME')];
$redis = ['host' => env('REDIS_HOST'), 'port' => env('REDIS_PORT')];
$parts = ['Auth', 'Bus', 'Cache', 'Cookie', 'Encryption', 'Filesystem', 'Queue', 'Redis', 'Session', 'Translation', 'View'];

return [
    'app.key' => str_repeat('k', 32),
    'app.cipher' => 'AES-256-CBC',
    'app.aliases' => ['Broadcast' => Broadcast::class, 'Route' => Route::class],
    'app.providers' => [
        ...array_map(fn ($part) => "Illuminate\\$part\\{$part}ServiceProvider", $parts),
        Illuminate\Broadcasting\BroadcastServiceProvider::class,
        Project::class,
    ],
    'auth' => [
        'defaults' => ['guard' => 'web'],
        'guards' => ['web' => ['driver' => 'session', 'provider' => 'users']],
        'providers' => ['users' => ['driver' => 'fixed']],
    ],
    'broadcasting' => [
        'default' => env('BROADCAST_CONNECTION'),
        'connections' => [
            'reverb' => $keys('REVERB') + ['options' => $reverb + ['useTLS' => $reverb['scheme'] === 'https']],
            'pusher' => $keys('PUSHER') + config('broadcasting'), // the guide's options
        ],
    ],
    'cache' => [
        'default' => env('CACHE_STORE'),
        'stores' => ['redis' => ['driver' => 'redis', 'connection' => 'cache', 'lock_connection' => 'default']],
    ],
    'database.redis' => ['client' => 'phpredis', 'default' => $redis, 'cache' => $redis + ['database' => env('REDIS_CACHE_DB')]],
    'logging' => ['default' => 'errors', 'channels' => ['errors' => ['driver' => 'errorlog']]],
    'queue' => [
        'default' => env('QUEUE_CONNECTION'),
        'connections' => ['redis' => ['driver' => 'redis', 'queue' => 'default', 'retry_after' => 90]],
    ],
    'session' => [
        'driver' => 'file',
        'files' => storage_path(),
        'cookie' => 'session',
        'lifetime' => 60,
        'lottery' => [0, 1],
        'expire_on_close' => false,
        'path' => '/',
        'domain' => null,
        'secure' => false,
    ],
    'view' => ['paths' => [resource_path('views')], 'compiled' => storage_path()],
];
