// Plays a site's visitors and its backend, at any server of Pusher's protocol on loopback.
//
// It fills its seats with visitors, and then answers each line of its input with a line of JSON:
//
//	run VIEWS WARMUP SECONDS   offers so many page views a second, and reports on the time behind the warm-up
//	leave SECONDS              lets all visitors leave, waits up to so long, and counts the webhooks that have not come
//
// All arrivals are random, and wait for no reply. A delay counts from when its cause was due.
//
// With -clients, the visitors reconnect and every delivery is checked. drill.go lists the commands of that mode.
// With -role as well, the program plays a crowd (crowd.go) or the backends of a crowd (probes.go).
package main

import (
	"crypto/tls"
	"crypto/x509"
	"flag"
	"log"
	"math/rand"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

const (
	eventsPerView       = 5
	clientEventsPerView = 2
	queriesPerView      = 0.2
	underWayMax         = 4000 // of each kind
	arrivalsAtOnce      = 25   // while the seats are filled
	drainTime           = 1200 * time.Millisecond
	patience            = 20 * time.Second
)

var (
	ports     = flag.String("ports", "", "of the servers, with commas between them")
	key       = flag.String("key", "", "of the app 1")
	secret    = flag.String("secret", "", "of that app")
	authority = flag.String("ca", "", "a PEM file; with it, the servers speak TLS")
	seatCount = flag.Int("visitors", 1000, "at a time")
	hookPort  = flag.Int("hooks", 0, "the port at which webhooks come")
	clients   = flag.String("clients", "", "for a failure drill: pusher, riverbus, sockudo or centrifugo")
	role      = flag.String("role", "drill", "with -clients: drill, crowd or probes")
	tlsConfig *tls.Config
)

func main() {
	flag.Parse()
	if *authority != "" {
		tlsConfig = trusting(*authority)
	}
	if *hookPort != 0 {
		go serveWebhooks()
	}
	if *clients != "" {
		serveRole()
		return
	}
	seats = make([]atomic.Pointer[visitor], *seatCount)
	fillSeats(arrivalsAtOnce, takeSeat)
	serveCommands(func(matches matcher) any {
		var views, warmup, seconds float64
		switch {
		case matches("run %g %g %g", &views, &warmup, &seconds):
			return run(views, duration(warmup), duration(seconds))
		case matches("leave %g", &seconds):
			emptySeats()
			return awaitWebhooks(duration(seconds))
		}
		return nil
	})
}

func serveRole() {
	if dialect = protocols[*clients]; dialect == nil {
		log.Fatalf("-clients must be pusher, riverbus, sockudo or centrifugo, got %q", *clients)
	}
	serve := map[string]func(){"drill": serveDrill, "crowd": serveCrowd, "probes": serveProbes}[*role]
	if serve == nil {
		log.Fatalf("-role must be drill, crowd or probes, got %q", *role)
	}
	route(*ports)
	serve()
}

func run(views float64, warmup, measured time.Duration) map[string]summary {
	begin := time.Now().Add(warmup)
	end := begin.Add(measured)
	samples.reset(begin, end)
	var offering sync.WaitGroup
	offering.Go(func() { offer(views, underWayMax, end.After, "view", view) })
	offering.Go(func() { offer(views*eventsPerView, underWayMax, end.After, "event", postEvent) })
	offering.Go(func() { offer(views*clientEventsPerView, underWayMax, end.After, "client_event", sendClientEvent) })
	offering.Go(func() { offer(views*queriesPerView, underWayMax, end.After, "query", query) })
	offering.Wait()
	time.Sleep(drainTime)
	return samples.summaries()
}

// offer starts an action for a random seat, so often a second on average. One that finds no room counts as missing.
func offer(rate float64, limit int, continues func(due time.Time) bool, kind string, act func(seat int, due time.Time)) {
	underWay := make(chan struct{}, limit)
	for due := time.Now(); continues(due); due = due.Add(duration(rand.ExpFloat64() / rate)) {
		time.Sleep(time.Until(due))
		select {
		case underWay <- struct{}{}:
			go func() {
				act(rand.Intn(*seatCount), due)
				<-underWay
			}()
		default:
			samples.expect(kind, due, 1)
		}
	}
}

// anyServer returns the start of a URL at a random server, for the scheme http or ws.
func anyServer(scheme string) string {
	all := strings.Split(*ports, ",")
	return origin(scheme, "127.0.0.1:"+all[rand.Intn(len(all))])
}

func origin(scheme, address string) string {
	if tlsConfig != nil {
		scheme += "s"
	}
	return scheme + "://" + address
}

func trusting(path string) *tls.Config {
	pem, err := os.ReadFile(path)
	if err != nil {
		log.Fatal(err)
	}
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(pem)
	return &tls.Config{RootCAs: roots}
}

func duration(seconds float64) time.Duration {
	return time.Duration(seconds * float64(time.Second))
}
