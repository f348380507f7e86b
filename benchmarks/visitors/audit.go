// The audit compares what a drill's backend has published with what each tab has received.
//
// An event is owed to a tab if the server had confirmed the tab's first subscription to the channel before the event
// was sent, and the tab had not yet begun to leave. A lost connection does not change what is owed.

package main

import (
	"slices"
	"sync"
	"time"
)

var audit = auditor{
	subscribers:   map[string]map[*subscription]bool{},
	subscriptions: map[*tab]map[string]*subscription{},
	present:       map[string]bool{},
	falselyGone:   map[string]bool{},
	lastTicks:     map[*tab]time.Time{},
}

type event struct {
	number         int
	due, sent      time.Time
	answered       time.Time // zero while the backend is still trying
	isAcknowledged bool
}

type subscription struct {
	owed     []*event
	received []*event // in the order of their first arrival
	lastGap  time.Time
}

type counts struct {
	Acknowledged    int     `json:"acknowledged"`     // events
	Owed            int     `json:"owed"`             // deliveries of these events
	Lost            int     `json:"lost"`             // deliveries
	Reported        int     `json:"reported"`         // lost deliveries that a notice of a gap followed
	Gaps            int     `json:"gaps"`             // notices, whether or not anything was lost
	Duplicated      int     `json:"duplicated"`       // deliveries
	Reordered       int     `json:"reordered"`        // deliveries
	FalseDepartures int     `json:"false_departures"` // visitors whom another member saw leave although they stayed
	FailedPublishes int     `json:"failed_publishes"` // events whose first attempt failed
	Abandoned       int     `json:"abandoned"`        // events whose last attempt failed too
	FailedViews     int     `json:"failed_views"`     // new visitors who gave up
	Unrecovered     int     `json:"unrecovered"`      // watchers of the clock whose pause had not ended with the drill
	PauseSeconds    float64 `json:"pause_s"`
}

type auditor struct {
	sync.Mutex
	total         counts
	began         time.Time
	hasEnded      bool
	lateMax       time.Duration // known once the load has ended
	events        []*event
	subscribers   map[string]map[*subscription]bool // by channel, those to which new events are owed
	subscriptions map[*tab]map[string]*subscription
	present       map[string]bool // by user
	falselyGone   map[string]bool
	lastTicks     map[*tab]time.Time
}

// begin forgets the pauses that occurred while the seats were filled.
func (a *auditor) begin() {
	a.Lock()
	defer a.Unlock()
	a.began, a.total.PauseSeconds = time.Now(), 0
}

// end lets the tabs give up on the events that have been missing for lateMax.
func (a *auditor) end(lateMax time.Duration) {
	a.Lock()
	defer a.Unlock()
	a.hasEnded, a.lateMax = true, lateMax
}

func (a *auditor) announce(channel string, due time.Time) *event {
	a.Lock()
	defer a.Unlock()
	e := &event{number: len(a.events) + 1, due: due, sent: time.Now()}
	a.events = append(a.events, e)
	for s := range a.subscribers[channel] {
		s.owed = append(s.owed, e)
	}
	return e
}

func (a *auditor) conclude(e *event, failures int, isAcknowledged bool) {
	a.Lock()
	defer a.Unlock()
	e.answered, e.isAcknowledged = time.Now(), isAcknowledged
	a.total.FailedPublishes += min(failures, 1)
	if isAcknowledged {
		a.total.Acknowledged++
	} else {
		a.total.Abandoned++
	}
}

func (a *auditor) acknowledged() int {
	a.Lock()
	defer a.Unlock()
	return a.total.Acknowledged
}

func (a *auditor) countFailedView() {
	a.Lock()
	defer a.Unlock()
	a.total.FailedViews++
}

// subscribe ignores the confirmations that follow a reconnect.
func (a *auditor) subscribe(t *tab, channel string) {
	a.Lock()
	defer a.Unlock()
	if a.subscriptions[t] == nil {
		a.subscriptions[t], a.present[t.id] = map[string]*subscription{}, true
	}
	if a.subscriptions[t][channel] != nil || !a.present[t.id] {
		return
	}
	s := &subscription{}
	a.subscriptions[t][channel] = s
	if a.subscribers[channel] == nil {
		a.subscribers[channel] = map[*subscription]bool{}
	}
	a.subscribers[channel][s] = true
	if channel == clockChannel {
		a.lastTicks[t] = time.Now()
	}
}

// unsubscribe stops new events from being owed to the tab.
func (a *auditor) unsubscribe(t *tab) {
	a.Lock()
	defer a.Unlock()
	for channel, s := range a.subscriptions[t] {
		delete(a.subscribers[channel], s)
	}
}

func (a *auditor) depart(t *tab) {
	a.unsubscribe(t)
	a.Lock()
	defer a.Unlock()
	delete(a.present, t.id)
	if last, isWatching := a.lastTicks[t]; isWatching {
		a.notePauseSince(last)
		delete(a.lastTicks, t)
	}
}

func (a *auditor) deliver(t *tab, channel string, data payload) {
	a.Lock()
	defer a.Unlock()
	if last, isWatching := a.lastTicks[t]; data.IsTick && isWatching {
		a.notePauseSince(last)
		a.lastTicks[t] = time.Now()
	}
	s := a.subscriptions[t][channel]
	if data.Number == 0 || s == nil {
		return
	}
	e := a.events[data.Number-1]
	if slices.Contains(s.received, e) {
		a.total.Duplicated++
		return
	}
	s.received = append(s.received, e)
	a.notePauseSince(e.due)
}

// reportGap records that the server has told the tab that events of this channel may be missing.
func (a *auditor) reportGap(t *tab, channel string) {
	a.Lock()
	defer a.Unlock()
	if s := a.subscriptions[t][channel]; s != nil {
		s.lastGap = time.Now()
		a.total.Gaps++
	}
}

func (a *auditor) reportDeparture(user string) {
	a.Lock()
	defer a.Unlock()
	if a.present[user] {
		a.falselyGone[user] = true
	}
}

func (a *auditor) notePauseSince(start time.Time) {
	a.total.PauseSeconds = max(a.total.PauseSeconds, min(time.Since(start), time.Since(a.began)).Seconds())
}

func (a *auditor) hasAnswersFor(t *tab) bool {
	return a.holdsForAllOwed(t, func(_ *subscription, e *event) bool { return !e.answered.IsZero() })
}

// hasDeliveredTo also requires a tick after this time, because a watcher that left earlier would cut its pause short.
func (a *auditor) hasDeliveredTo(t *tab, since time.Time) bool {
	return !a.lacksTick(t, since) && a.holdsForAllOwed(t, func(s *subscription, e *event) bool { return !s.lacks(e) })
}

// isOverdue is true once the load has ended, and everything that the leaving tab waits for has been missing for lateMax.
func (a *auditor) isOverdue(t *tab, leaving time.Time) bool {
	a.Lock()
	hasEnded, limit := a.hasEnded, time.Now().Add(-a.lateMax)
	a.Unlock()
	if !hasEnded || leaving.After(limit) && (a.lacksTick(t, leaving) || !t.isSubscribed()) {
		return false
	}
	return a.holdsForAllOwed(t, func(s *subscription, e *event) bool { return !s.lacks(e) || e.answered.Before(limit) })
}

func (a *auditor) lacksTick(t *tab, since time.Time) bool {
	a.Lock()
	defer a.Unlock()
	last, isWatching := a.lastTicks[t]
	return isWatching && last.Before(since)
}

// checkRecovery counts a watcher that gives up during its pause, because the true pause is then unknown.
func (a *auditor) checkRecovery(t *tab, leaving time.Time) {
	if a.lacksTick(t, leaving) {
		a.Lock()
		defer a.Unlock()
		a.total.Unrecovered++
	}
}

func (a *auditor) holdsForAllOwed(t *tab, holds func(*subscription, *event) bool) bool {
	a.Lock()
	defer a.Unlock()
	for _, s := range a.subscriptions[t] {
		if slices.ContainsFunc(s.owed, func(e *event) bool { return !holds(s, e) }) {
			return false
		}
	}
	return true
}

func (s *subscription) lacks(e *event) bool {
	return e.isAcknowledged && !slices.Contains(s.received, e)
}

func (a *auditor) counts() counts {
	a.Lock()
	defer a.Unlock()
	total := a.total
	total.FalseDepartures = len(a.falselyGone)
	seenOrders := map[[2]*event]bool{}
	for _, ofTab := range a.subscriptions {
		for _, s := range ofTab {
			s.countLosses(&total)
			total.Reordered += s.countReordered(seenOrders)
		}
	}
	return total
}

func (s *subscription) countLosses(total *counts) {
	for _, e := range s.owed {
		if e.isAcknowledged {
			total.Owed++
		}
		if s.lacks(e) {
			total.Lost++
			if s.lastGap.After(e.sent) {
				total.Reported++
			}
		}
	}
}

// countReordered counts the events that arrived behind an event which they should have preceded, either because they
// were acknowledged before that event was sent, or because another subscriber received the two in the opposite order.
func (s *subscription) countReordered(seenOrders map[[2]*event]bool) (count int) {
	for index, late := range s.received {
		isReordered := false
		for _, early := range s.received[:index] {
			if late.isAcknowledged && late.answered.Before(early.sent) || seenOrders[[2]*event{late, early}] {
				isReordered = true
			} else {
				seenOrders[[2]*event{early, late}] = true
			}
		}
		if isReordered {
			count++
		}
	}
	return count
}
