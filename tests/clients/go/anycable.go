// What AnyCable's server (anycable-go 1.6) asks of Redis, by rueidis with its defaults. It is not AnyCable itself.
// Two servers share the broadcasts of a stream (`redisx`), and pass each one on to both by a channel (`--pubsub redis`).
// They subscribe as its broadcast adapter `redis` does, too.
package main

import (
	"fmt"
	"sort"

	"github.com/redis/rueidis"
)

func anyCableServer(url, consumer, stream, channel string, heard, done chan<- string) {
	client := must(rueidis.NewClient(must(rueidis.ParseURL(url))))
	subscriber, _ := client.Dedicate()
	subscriber.SetPubSubHooks(rueidis.PubSubHooks{OnMessage: func(m rueidis.PubSubMessage) { heard <- consumer + m.Message }})
	must(0, subscriber.Do(ctx, client.B().Subscribe().Channel(channel).Build()).Error())
	client.Do(ctx, client.B().XgroupCreate().Key(stream).Group("bx").Id("$").Mkstream().Build()) // the second one gets BUSYGROUP
	claim := client.B().Xautoclaim().Key(stream).Group("bx").Consumer(consumer).MinIdleTime("2000").Start("0-0").Build()
	must(must(client.Do(ctx, claim).ToArray())[1].AsXRange())
	go func() {
		for {
			read := client.B().Xreadgroup().Group("bx", consumer).Block(30000).Streams().Key(stream).Id(">").Build()
			for _, entry := range must(client.Do(ctx, read).AsXRead())[stream] {
				must(client.Do(ctx, client.B().Publish().Channel(channel).Message(entry.FieldValues["payload"]).Build()).AsInt64())
				replies := client.DoMulti(ctx,
					client.B().Xack().Key(stream).Group("bx").Id(entry.ID).Build(),
					client.B().Xdel().Key(stream).Id(entry.ID).Build())
				done <- fmt.Sprint(must(replies[0].AsInt64()), must(replies[1].AsInt64()))
			}
		}
	}()
}

func anyCable(urls []string) map[string]any {
	const count = 20
	stream, channel := named("__anycable__"), named("chat")
	heard, done := make(chan string, 2*count), make(chan string, count)
	anyCableServer(urls[0], "a", stream, channel, heard, done)
	anyCableServer(urls[1%len(urls)], "b", stream, channel, heard, done)
	backend := must(rueidis.NewClient(must(rueidis.ParseURL(urls[len(urls)-1]))))
	for number := range count {
		add := backend.B().Xadd().Key(stream).Id("*").FieldValue().FieldValue("payload", fmt.Sprint(number)).Build()
		must(backend.Do(ctx, add).ToString())
	}
	found, finished := []string{}, []string{}
	for range count {
		found, finished = append(found, <-heard, <-heard), append(finished, <-done)
	}
	sort.Strings(found)
	left := must(backend.Do(ctx, backend.B().Xlen().Key(stream).Build()).AsInt64())
	return map[string]any{"heard": found, "acknowledged and deleted": finished, "left": left}
}
