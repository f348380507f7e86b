// Takes the server's webhooks, and checks off the four that each visitor causes.

package main

import (
	"cmp"
	"encoding/json"
	"fmt"
	"log"
	"net/http"
	"slices"
	"strings"
	"sync"
	"time"
)

const handlerTime = 30 * time.Millisecond

var (
	hooksOfArrival   = []string{"channel_occupied", "member_added"} // only these are timed: servers hold the others back
	hooksOfDeparture = []string{"channel_vacated", "member_removed"}
	ledger           = hookLedger{owed: map[hook]time.Time{}}
)

type hook struct{ name, visitor string }

type hookLedger struct {
	sync.Mutex
	owed    map[hook]time.Time // with the time of the visitor's arrival or departure
	arrived int
}

func serveWebhooks() {
	log.Fatal(http.ListenAndServe(fmt.Sprint("127.0.0.1:", *hookPort), http.HandlerFunc(onWebhook)))
}

func onWebhook(_ http.ResponseWriter, request *http.Request) {
	var body struct {
		Events []struct {
			Name, Channel string
			UserID        string `json:"user_id"`
		}
	}
	json.NewDecoder(request.Body).Decode(&body)
	for _, event := range body.Events {
		visitor := cmp.Or(event.UserID, strings.TrimPrefix(event.Channel, privatePrefix))
		ledger.checkOff(hook{event.Name, visitor})
	}
	time.Sleep(handlerTime)
}

// awaitWebhooks returns how many webhooks have arrived, and by their names how many are missing.
func awaitWebhooks(limit time.Duration) map[string]any {
	for end := time.Now().Add(limit); ; time.Sleep(100 * time.Millisecond) {
		arrived, missing := ledger.balance()
		if len(missing) == 0 || time.Now().After(end) {
			return map[string]any{"arrived": arrived, "missing": missing}
		}
	}
}

func (l *hookLedger) expect(names []string, visitor string, due time.Time) {
	l.Lock()
	defer l.Unlock()
	for _, name := range names {
		l.owed[hook{name, visitor}] = due
	}
}

func (l *hookLedger) forget(visitor string) {
	l.Lock()
	defer l.Unlock()
	for _, name := range hooksOfArrival {
		delete(l.owed, hook{name, visitor})
	}
}

func (l *hookLedger) checkOff(arrived hook) {
	l.Lock()
	defer l.Unlock()
	due, isOwed := l.owed[arrived]
	if !isOwed {
		return
	}
	delete(l.owed, arrived)
	l.arrived++
	if slices.Contains(hooksOfArrival, arrived.name) {
		samples.arrive("webhook", due)
	}
}

func (l *hookLedger) balance() (arrived int, missing map[string]int) {
	l.Lock()
	defer l.Unlock()
	missing = map[string]int{}
	for owed := range l.owed {
		missing[owed.name]++
	}
	return l.arrived, missing
}
