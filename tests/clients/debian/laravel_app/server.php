<?php
// A Laravel project around the files of docs/start/laravel.md, for `php -S`, which runs in the project's folder.
// It is Debian's Laravel 8. This file adds what the guide takes from a newer one, a login, and routes under /test/.

use Illuminate\Auth\GenericUser;
use Illuminate\Contracts\Auth\Authenticatable;
use Illuminate\Contracts\Auth\UserProvider;
use Illuminate\Foundation\Http\Kernel;
use Illuminate\Http\Request;
use Illuminate\Queue\WorkerOptions;
use Illuminate\Support\Facades\{Auth, Blade, Broadcast, Cache, Queue, Route};
use Illuminate\Support\ServiceProvider;

if (str_starts_with($_SERVER['REQUEST_URI'], '/build/')) {
    return false;
}

require '/usr/share/php/Illuminate/autoload.php';
if ($composer = getenv('COMPOSER_AUTOLOAD')) {
    $loader = require $composer;
    $loader->unregister();
    $loader->register(false); // behind Debian's, whose Laravel needs its own psr/log
} else {
    require __DIR__.'/pusher_stand_in.php';
}

class Users implements UserProvider
{
    public function retrieveById($id)
    {
        return new GenericUser(['id' => (int) $id, 'name' => [1 => 'Ann', 2 => 'Björn'][$id]]);
    }

    public function retrieveByToken($id, $token) {}

    public function updateRememberToken(Authenticatable $user, $token) {}

    public function retrieveByCredentials(array $credentials) {}

    public function validateCredentials(Authenticatable $user, array $credentials) {}
}

class Project extends ServiceProvider
{
    public function boot()
    {
        require base_path('app/Events/Notice.php');
        Auth::provider('fixed', fn () => new Users());
        Blade::directive('vite', fn () => '<script type="module" src="/build/app.js"></script>');
        // From Laravel 11 on, this driver is the same as `pusher`.
        Broadcast::extend('reverb', fn ($app, $config) => (fn () => $this->createPusherDriver($config))->call(Broadcast::getFacadeRoot()));
        Broadcast::routes();
        require base_path('routes/channels.php');
        Route::middleware('web')->group(base_path('routes/web.php'));
        Route::middleware('web')->get('/test/login/{id}', function ($id) {
            Auth::loginUsingId($id);
            return redirect('/live');
        });
        Route::get('/test/work', fn () => $this->work());
        Route::get('/test/cache', fn () => $this->cache());
    }

    // As `queue:work --once` does. The queue's sizes before and after.
    private function work(): array
    {
        $before = Queue::size();
        app('queue.worker')->runNextJob(config('queue.default'), 'default', new WorkerOptions(sleep: 0));
        return [$before, Queue::size()];
    }

    private function cache(): array
    {
        Cache::put('order', ['id' => 7], 60);
        Cache::tags('shop')->put('price', 5, 60);
        $lock = Cache::lock('checkout', 60);
        return [
            'get' => Cache::get('order'),
            'add' => [Cache::add('once', 1, 60), Cache::add('once', 2, 60)],
            'increment' => Cache::increment('once', 4),
            'tags' => [Cache::tags('shop')->get('price'), Cache::tags('shop')->flush(), Cache::tags('shop')->get('price')],
            'lock' => [$lock->get(), Cache::lock('checkout', 60)->get(), $lock->release()],
            'flush' => [Cache::flush(), Cache::get('order')],
            'lock across a flush' => [$lock->get(), Cache::flush(), Cache::lock('checkout', 60)->get()],
        ];
    }
}

class WebKernel extends Kernel
{
    protected $middlewareGroups = [
        'web' => [
            Illuminate\Session\Middleware\StartSession::class,
            Illuminate\Foundation\Http\Middleware\VerifyCsrfToken::class,
        ],
    ];
    protected $routeMiddleware = ['auth' => Illuminate\Auth\Middleware\Authenticate::class];
}

$app = new Illuminate\Foundation\Application(getcwd());
$app->singleton(Illuminate\Contracts\Debug\ExceptionHandler::class, Illuminate\Foundation\Exceptions\Handler::class);
$app->afterBootstrapping(Illuminate\Foundation\Bootstrap\LoadConfiguration::class, function ($app) {
    $app['config']->set(require __DIR__.'/config.php');
});
$kernel = $app->make(WebKernel::class);
$response = $kernel->handle($request = Request::capture())->send();
$kernel->terminate($request, $response);
