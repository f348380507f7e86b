<?php
// Stands in for pusher/pusher-php-server where Composer can't install it: the three calls that Laravel 8 makes.
// https://pusher.com/docs/channels/library_auth_reference/auth-signatures/ and .../rest-api/

namespace Pusher;

class ApiErrorException extends \Exception {}

class Pusher
{
    public function __construct(private string $key, private string $secret, private string $id, private array $options) {}

    public function socket_auth(string $channel, string $socket): string
    {
        return json_encode(['auth' => "$this->key:".$this->sign("$socket:$channel")]);
    }

    public function presence_auth(string $channel, string $socket, string $user, mixed $info): string
    {
        $member = json_encode(['user_id' => $user, 'user_info' => $info]);
        return json_encode(['auth' => "$this->key:".$this->sign("$socket:$channel:$member"), 'channel_data' => $member]);
    }

    public function trigger(array $channels, string $event, array $data, array $more): void
    {
        $body = json_encode(['name' => $event, 'channels' => $channels, 'data' => json_encode($data)] + $more);
        $path = "/apps/$this->id/events";
        $query = "auth_key=$this->key&auth_timestamp=".time().'&auth_version=1.0&body_md5='.md5($body);
        ['scheme' => $scheme, 'host' => $host, 'port' => $port] = $this->options;
        $url = "$scheme://$host:$port$path?$query&auth_signature=".$this->sign("POST\n$path\n$query");
        $request = ['method' => 'POST', 'header' => 'Content-Type: application/json', 'content' => $body];
        $answer = file_get_contents($url, context: stream_context_create(['http' => $request + ['ignore_errors' => true]]));
        if (! str_contains($http_response_header[0], ' 200 ')) {
            throw new ApiErrorException($answer);
        }
    }

    private function sign(string $text): string
    {
        return hash_hmac('sha256', $text, $this->secret);
    }
}
