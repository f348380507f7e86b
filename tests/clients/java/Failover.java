// Lettuce and Jedis while nodes die: see tests/clients/apps/failover.py, which does the same.
import io.lettuce.core.RedisClient;
import io.lettuce.core.RedisURI;
import io.lettuce.core.cluster.ClusterClientOptions;
import io.lettuce.core.cluster.ClusterTopologyRefreshOptions;
import io.lettuce.core.cluster.RedisClusterClient;
import io.lettuce.core.pubsub.RedisPubSubAdapter;
import io.lettuce.core.pubsub.StatefulRedisPubSubConnection;
import java.time.Duration;
import java.util.Arrays;
import java.util.List;
import java.util.Set;
import java.util.function.Consumer;
import java.util.stream.Collectors;
import redis.clients.jedis.DefaultJedisClientConfig;
import redis.clients.jedis.HostAndPort;
import redis.clients.jedis.JedisPubSub;
import redis.clients.jedis.RedisSentinelClient;
import redis.clients.jedis.UnifiedJedis;

public class Failover {
  static final String CHANNEL = System.getenv("CHANNEL"), MASTER = "mymaster", NAME = "durable:" + CHANNEL;

  static synchronized void say(String line) {
    System.out.println(line.replace('\n', ' '));
    System.out.flush();
  }

  static void publish(Consumer<String> send) throws InterruptedException {
    for (long number = 1; ; number++) {
      try {
        send.accept(Long.toString(number));
        say("ok " + number);
      } catch (RuntimeException error) {
        say("failed " + number + " " + error);
      }
      Thread.sleep(10);
    }
  }

  static class Listener extends RedisPubSubAdapter<String, String> {
    @Override
    public void message(String channel, String message) {
      say("got " + message);
    }
  }

  static void lettuce(String role, String mode, List<HostAndPort> places) throws InterruptedException {
    boolean isNamed = role.equals("subscribe");
    if (mode.equals("cluster")) {
      List<RedisURI> uris = places.stream().map(place -> uri(place, isNamed)).toList();
      RedisClusterClient client = RedisClusterClient.create(uris);
      client.setOptions(ClusterClientOptions.builder()
          .topologyRefreshOptions(ClusterTopologyRefreshOptions.builder()
              .enableAllAdaptiveRefreshTriggers()
              .adaptiveRefreshTriggersTimeout(Duration.ofMillis(500))
              .enablePeriodicRefresh(Duration.ofSeconds(2))
              .build())
          .build());
      if (isNamed) {
        listen(client.connectPubSub());
      } else {
        var commands = client.connect().sync();
        publish(number -> commands.publish(CHANNEL, number));
      }
      return;
    }
    RedisURI uri = uri(places.get(0), isNamed);
    if (mode.equals("sentinel")) {
      var builder = RedisURI.builder().withSentinelMasterId(MASTER).withTimeout(Duration.ofSeconds(2));
      places.forEach(place -> builder.withSentinel(place.getHost(), place.getPort()));
      uri = isNamed ? builder.withClientName(NAME).build() : builder.build();
    }
    RedisClient client = RedisClient.create(uri);
    if (isNamed) {
      listen(client.connectPubSub());
    } else {
      var commands = client.connect().sync();
      publish(number -> commands.publish(CHANNEL, number));
    }
  }

  static RedisURI uri(HostAndPort place, boolean isNamed) {
    RedisURI uri = RedisURI.create(place.getHost(), place.getPort());
    uri.setTimeout(Duration.ofSeconds(2));
    if (isNamed) uri.setClientName(NAME);
    return uri;
  }

  static void listen(StatefulRedisPubSubConnection<String, String> connection) throws InterruptedException {
    connection.addListener(new Listener());
    connection.sync().subscribe(CHANNEL);
    say("subscribed");
    Thread.currentThread().join();
  }

  static void jedis(String role, String mode, Set<HostAndPort> places) throws InterruptedException {
    var config = DefaultJedisClientConfig.builder().timeoutMillis(2000);
    if (role.equals("subscribe")) config.clientName(NAME).socketTimeoutMillis(0);
    UnifiedJedis client = switch (mode) {
      case "sentinel" ->
          RedisSentinelClient.builder().masterName(MASTER).sentinels(places).clientConfig(config.build()).build();
      case "cluster" -> // Lettuce has a class of this name too
          redis.clients.jedis.RedisClusterClient.builder().nodes(places).clientConfig(config.build()).build();
      default -> throw new IllegalArgumentException(mode);
    };
    if (role.equals("publish")) publish(number -> client.publish(CHANNEL, number));
    while (true) {
      try {
        client.subscribe(new JedisPubSub() {
          @Override
          public void onSubscribe(String channel, int count) {
            say("subscribed");
          }

          @Override
          public void onMessage(String channel, String message) {
            say("got " + message);
          }
        }, CHANNEL);
      } catch (RuntimeException error) {
        say("torn " + error);
        Thread.sleep(50);
      }
    }
  }

  public static void main(String[] arguments) throws InterruptedException {
    List<HostAndPort> places = Arrays.stream(arguments[3].split(",")).map(HostAndPort::from).toList();
    if (arguments[1].equals("lettuce")) {
      lettuce(arguments[0], arguments[2], places);
    } else {
      jedis(arguments[0], arguments[2], places.stream().collect(Collectors.toSet()));
    }
  }
}
