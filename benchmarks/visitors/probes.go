// The backends of a crowd. They run in a process of their own, so that a publish never waits for the crowd's goroutines.
//
//	report   answers with the publishes since the last report, including those that are still under way
//
// A publish lasts from its first attempt until an attempt succeeds. All times are seconds since the Unix epoch.

package main

import (
	"fmt"
	"math/rand"
	"net/http"
	"sync"
	"time"
)

// There are many slow backends instead of one fast backend, so that some are free while others wait for a frozen server.
const (
	backendsOfEachKind = 10
	publishInterval    = 2 * time.Second
	publishDelayMax    = time.Second // between attempts, so that the backends do not become a crowd themselves
)

type publish struct {
	IsKept   bool    `json:"is_kept"` // otherwise, each attempt opens a connection with a full TLS handshake
	Began    float64 `json:"began"`
	Ended    float64 `json:"ended"` // 0 while the publish is under way
	Failures int     `json:"failures"`
}

var probes struct {
	sync.Mutex
	publishes []*publish
}

func serveProbes() {
	for index := range 2 * backendsOfEachKind {
		time.AfterFunc(publishInterval*time.Duration(index)/(2*backendsOfEachKind), func() { keepPublishing(index%2 == 0) })
	}
	serveCommands(func(matches matcher) any {
		if !matches("report") {
			return nil
		}
		probes.Lock()
		defer probes.Unlock()
		answer := object{"publishes": snapshot(probes.publishes)}
		probes.publishes = nil
		return answer
	})
}

// keepPublishing runs until the process ends, which is when its input closes.
func keepPublishing(isKept bool) {
	backend := &http.Client{Transport: &http.Transport{TLSClientConfig: tlsConfig, DisableKeepAlives: !isKept}}
	for ticks := time.Tick(publishInterval); ; <-ticks {
		p := &publish{IsKept: isKept, Began: unixSeconds(time.Now())}
		updateProbes(func() { probes.publishes = append(probes.publishes, p) })
		seat := rand.Intn(*seatCount)
		r := dialect.publishRequest(channelOfEvent(fmt.Sprint(1+seat), seat), payload{Text: padding}, "")
		for delay := retryDelay; attemptWith(backend, patience, r) != nil; delay = min(2*delay, publishDelayMax) {
			updateProbes(func() { p.Failures++ })
			time.Sleep(delay)
		}
		updateProbes(func() { p.Ended = unixSeconds(time.Now()) })
	}
}

func updateProbes(change func()) {
	probes.Lock()
	defer probes.Unlock()
	change()
}
