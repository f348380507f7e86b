// A failure drill: the site's load with visitors that reconnect, while the caller kills or restarts servers.
//
//	start VIEWS SECONDS   starts the load, which ends at the next "finish" or after so many seconds
//	route PORTS           sends new connections and requests only to these servers, as a load balancer would
//	cut SHARE SECONDS     disconnects this share of the visitors from the network for so long
//	await EVENTS          answers when so many more events have been acknowledged
//	finish LATE WEBHOOKS  ends the load, lets all visitors leave, and reports. An event is lost if it is still missing
//	                      LATE seconds after its acknowledgement. Webhooks may take WEBHOOKS more seconds

package main

import (
	"fmt"
	"log"
	"math"
	"math/rand"
	"sync"
	"sync/atomic"
	"time"
)

const (
	clockChannel    = "clock" // its ticks reveal a pause even if the events that fall into the pause are lost
	tickInterval    = 50 * time.Millisecond
	seatsPerWatcher = 20 // one of so many seats subscribes to the clock
	forever         = time.Duration(math.MaxInt64)
	backlogMax      = 20_000 // actions of each kind: more than become due while a backend retries for `patience`
)

var (
	dialect    protocol
	tabs       []atomic.Pointer[tab]
	departures sync.WaitGroup
)

func serveDrill() {
	tabs = make([]atomic.Pointer[tab], *seatCount)
	go tick()
	fillSeats(arrivalsAtOnce, openTab)
	stop := func() {}
	serveCommands(func(matches matcher) any {
		var amount, seconds float64
		var list string
		switch {
		case matches("start %g %g", &amount, &seconds):
			stop = startLoad(amount, duration(seconds))
		case matches("route %s", &list):
			route(list)
		case matches("cut %g %g", &amount, &seconds):
			for _, seat := range rand.Perm(len(tabs))[:int(amount*float64(len(tabs)))] {
				tabs[seat].Load().loseNetwork(duration(seconds))
			}
		case matches("await %g", &amount):
			goal := audit.acknowledged() + int(amount)
			if !await(patience, func() bool { return audit.acknowledged() >= goal }) {
				log.Fatalf("%d events should be acknowledged within %v, got %d", goal, patience, audit.acknowledged())
			}
		case matches("finish %g %g", &amount, &seconds):
			stop()
			audit.end(duration(amount))
			return finish(duration(seconds))
		default:
			return nil
		}
		return object{}
	})
}

// startLoad returns a function that ends the load and waits for the actions that have begun.
func startLoad(views float64, limit time.Duration) (stop func()) {
	audit.begin()
	end := time.Now().Add(limit)
	samples.reset(time.Now(), end)
	var actions sync.RWMutex // each action holds it for reading
	var isOver atomic.Bool
	continues := func(due time.Time) bool { return due.Before(end) && !isOver.Load() }
	start := func(perView float64, kind string, act func(seat int, due time.Time)) {
		go offer(views*perView, backlogMax, continues, kind, func(seat int, due time.Time) {
			if !isOver.Load() && actions.TryRLock() {
				defer actions.RUnlock()
				act(seat, due)
			}
		})
	}
	start(1, "view", func(seat int, due time.Time) {
		if openTab(seat, due) != nil {
			audit.countFailedView()
		}
	})
	start(eventsPerView, "event", publishEvent)
	start(clientEventsPerView, "client_event", func(seat int, _ time.Time) { tabs[seat].Load().sendTyping() })
	start(queriesPerView, "query", func(seat int, _ time.Time) { attempt(dialect.queryRequest(roomOf(seat))) })
	return func() {
		isOver.Store(true)
		actions.Lock()
	}
}

// openTab subscribes a new visitor, and then lets the seat's previous visitor leave.
func openTab(seat int, due time.Time) error {
	newcomer := newTab(seat, promptRetries{})
	if seat%seatsPerWatcher == 0 {
		newcomer.channels = append(newcomer.channels, clockChannel)
	}
	ledger.expect(hooksOfArrival, newcomer.id, due)
	go newcomer.stayConnected()
	if !newcomer.awaitSubscriptions(patience) {
		ledger.forget(newcomer.id)
		newcomer.close()
		return fmt.Errorf("its subscriptions were not confirmed within %v", patience)
	}
	if former := tabs[seat].Swap(newcomer); former != nil {
		departures.Go(former.leave)
	}
	return nil
}

// channelOfEvent chooses between the private channel of a user and the room of a seat.
func channelOfEvent(user string, seat int) string {
	if rand.Float64() < shareOfRoomEvents {
		return roomOf(seat)
	}
	return privatePrefix + user
}

func publishEvent(seat int, due time.Time) {
	channel := channelOfEvent(tabs[seat].Load().id, seat)
	event := audit.announce(channel, due)
	request := dialect.publishRequest(channel, payload{Number: event.number, Text: padding}, fmt.Sprint(event.number))
	failures, isAcknowledged := attemptUntil(due.Add(patience), request)
	audit.conclude(event, failures, isAcknowledged)
}

// tick runs until the process ends, which is when its input closes. A tick that fails is not repeated.
func tick() {
	for range time.Tick(tickInterval) {
		go attempt(dialect.publishRequest(clockChannel, payload{IsTick: true}, ""))
	}
}

func finish(webhookLimit time.Duration) object {
	for seat := range tabs {
		departures.Go(tabs[seat].Load().leave)
	}
	departures.Wait()
	if overflow := samples.summaries(); len(overflow) > 0 {
		log.Fatalf("at most %d actions of a kind may be under way, but more were due: %v", backlogMax, overflow)
	}
	answer := object{"counts": audit.counts()}
	if *hookPort != 0 {
		answer["webhooks"] = awaitWebhooks(webhookLimit)
	}
	return answer
}
