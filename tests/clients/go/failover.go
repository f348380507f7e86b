// go-redis and rueidis while nodes die: see tests/clients/apps/failover.py, which does the same.
package main

import (
	"context"
	"fmt"
	"net"
	"os"
	"strings"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/redis/rueidis"
)

const master = "mymaster"

var channel, name = os.Getenv("CHANNEL"), "durable:" + os.Getenv("CHANNEL")

func say(words ...any) {
	fmt.Println(strings.ReplaceAll(strings.TrimSuffix(fmt.Sprintln(words...), "\n"), "\n", " "))
}

func goRedis(mode string, places []string, name string) redis.UniversalClient {
	if mode == "direct" || mode == "haproxy" {
		return redis.NewClient(&redis.Options{Addr: places[0], ClientName: name})
	}
	options := &redis.UniversalOptions{Addrs: places, ClientName: name, Password: os.Getenv("PASSWORD"), DialerRetries: 1}
	options.DialTimeout, options.ReadTimeout, options.MaxRetries = 3*time.Second, 2*time.Second, -1
	if mode == "sentinel" {
		options.MasterName = master
		return redis.NewUniversalClient(options)
	}
	cluster := options.Cluster()
	cluster.ClusterStateReloadInterval, cluster.MaxRedirects = time.Second, -1
	return redis.NewClusterClient(cluster)
}

func ruEidis(mode string, places []string, name string) rueidis.Client {
	options := rueidis.ClientOption{InitAddress: places, ClientName: name, Password: os.Getenv("PASSWORD")}
	options.Dialer, options.ConnWriteTimeout = net.Dialer{Timeout: time.Second, KeepAlive: time.Second}, 3*time.Second
	options.ClusterOption.ShardsRefreshInterval = time.Second
	if mode == "sentinel" {
		options.Sentinel = rueidis.SentinelOption{MasterSet: master, Dialer: options.Dialer}
	}
	options.ForceSingleClient = mode == "haproxy"
	return must(rueidis.NewClient(options))
}

func publishNumbers(publish func(number string) error) {
	for number := 1; ; number++ {
		if err := publish(fmt.Sprint(number)); err != nil {
			say("failed", number, err)
		} else {
			say("ok", number)
		}
		time.Sleep(10 * time.Millisecond)
	}
}

func failover(role, library, mode string, places []string) {
	ctx := context.Background()
	switch {
	case role == "publish" && library == "go-redis":
		client := goRedis(mode, places, "")
		publishNumbers(func(number string) error { return client.Publish(ctx, channel, number).Err() })
	case role == "publish":
		client := ruEidis(mode, places, "")
		publishNumbers(func(number string) error {
			return client.Do(ctx, client.B().Publish().Channel(channel).Message(number).Build()).Error()
		})
	case library == "go-redis":
		pubsub := goRedis(mode, places, name).Subscribe(ctx, channel)
		must(pubsub.Receive(ctx))
		say("subscribed")
		for {
			reply, err := pubsub.ReceiveTimeout(ctx, time.Second)
			if err != nil {
				time.Sleep(50 * time.Millisecond)
				pubsub.Ping(ctx)
				limited, cancel := context.WithTimeout(ctx, time.Second)
				reply, _ = pubsub.Receive(limited)
				cancel()
			}
			if message, ok := reply.(*redis.Message); ok {
				say("got", message.Payload)
			}
		}
	default:
		client := ruEidis(mode, places, name)
		reporting := rueidis.WithOnSubscriptionHook(ctx, func(rueidis.PubSubSubscription) { say("subscribed") })
		for {
			err := client.Receive(reporting, client.B().Subscribe().Channel(channel).Build(), func(message rueidis.PubSubMessage) {
				say("got", message.Message)
			})
			say("torn", err)
			time.Sleep(50 * time.Millisecond)
		}
	}
}
