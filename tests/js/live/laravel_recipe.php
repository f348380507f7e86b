<?php
// What the recipe's project needs beside tests/clients/debian/laravel_app: a database, its event, and routes under /test/.

namespace App\Events;

use App\Broadcasting\Outbox;
use Illuminate\Broadcasting\{InteractsWithSockets, PrivateChannel};
use Illuminate\Contracts\Broadcasting\ShouldBroadcast;
use Illuminate\Support\Facades\{DB, Route};

require base_path('app/Broadcasting/Outbox.php');
require base_path('app/Broadcasting/OutboxManager.php');

$database = ['url' => env('DB_URL')];
config(['database.default' => 'shop', 'database.connections' => ['shop' => $database, 'other' => $database]]);
app()->register(\Illuminate\Database\DatabaseServiceProvider::class);

class Sold implements ShouldBroadcast
{
    use InteractsWithSockets;

    public $afterCommit = true;

    public function __construct(public int $amount) {}

    public function broadcastOn()
    {
        return new PrivateChannel('stock');
    }
}

Route::middleware('web')->get('/test/csrf', fn () => [csrf_token()]);
Route::post('/test/undone', fn () => DB::transaction(function () {
    broadcast(new Sold(1000));
    abort_if(DB::table('riverbus_outbox')->exists(), response('', 409));
}));
Route::post('/test/others', fn () => DB::transaction(function () {
    DB::table('stock')->decrement('amount', 10);
    broadcast(new Sold(10))->toOthers();
}));
Route::get('/test/overtaken', fn () => Outbox::snapshot('private-stock', function () {
    DB::connection('other')->table('stock')->update(['amount' => 0]);
    return (int) DB::table('stock')->value('amount');
}));
Route::get('/test/rewritten/{method}', function ($method) {
    DB::table('stock')->update(['amount' => 7]);
    $read = function () use ($method) {
        DB::connection('other')->statement(DB::getDriverName() === 'sqlite' ? 'DELETE FROM stock' : 'TRUNCATE stock');
        DB::connection('other')->table('stock')->insert(['amount' => 7]);
        return $method === 'sole' ? DB::table('stock')->sole()->amount : DB::table('stock')->value('amount');
    };
    return rescue(fn () => Outbox::snapshot('private-stock', $read)['state'], fn ($error) => $error->getMessage(), false);
});
Route::get('/test/swapped', function () {
    $other = DB::connection('other');
    $other->statement('CREATE TABLE shadow LIKE stock');
    $read = function () use ($other) {
        $other->statement('INSERT INTO shadow SELECT * FROM stock');
        $other->statement('RENAME TABLE stock TO old, shadow TO stock');
        return DB::table('stock')->count();
    };
    return rescue(fn () => Outbox::snapshot('private-stock', $read)['state'], fn ($error) => $error->getMessage(), false);
});
