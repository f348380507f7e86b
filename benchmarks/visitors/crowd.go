// A crowd: visitors that stay on their page, and reconnect by the rules of their client library.
//
//	gather   connects all visitors, crowdAtOnce at a time, and answers with the seconds that this took
//	count    answers with the number of absences and failed attempts since the last report, and of visitors who are away
//	report   answers with the absences since the last report
//
// Each visitor has its own loopback address, so that the caller can find the visitor's server in the proxy's sessions.
// All times are seconds since the Unix epoch.

package main

import (
	"fmt"
	"net"
	"runtime/debug"
	"sync"
	"time"
)

const crowdAtOnce = 16 // enough to keep the servers busy, and too few to delay a health check

// An absence lasts from the end of a fully subscribed connection until all subscriptions are confirmed again.
type absence struct {
	Address   string       `json:"address"`
	Lost      float64      `json:"lost"`
	Attempts  [][2]float64 `json:"attempts"` // the start and end of each; the end is 0 while the attempt is under way
	Back      float64      `json:"back"`     // 0 while the visitor is away
	IsResumed bool         `json:"is_resumed"`
}

var crowd struct {
	sync.Mutex
	absences             []*absence
	away, failedAttempts int
}

// An attendance records the absences of one tab. A nil attendance records nothing.
type attendance struct {
	address net.IP
	arrived chan struct{} // closed when the tab has subscribed for the first time
	current *absence
}

func serveCrowd() {
	debug.SetGCPercent(400) // the generator shares its cores with the servers
	serveCommands(func(matches matcher) any {
		switch {
		case matches("gather"):
			began := time.Now()
			fillSeats(crowdAtOnce, joinCrowd)
			return object{"seconds": time.Since(began).Seconds()}
		case matches("count"):
			crowd.Lock()
			defer crowd.Unlock()
			return object{"absences": len(crowd.absences), "away": crowd.away, "failed_attempts": crowd.failedAttempts}
		case matches("report"):
			crowd.Lock()
			defer crowd.Unlock()
			answer := object{"absences": snapshot(crowd.absences)}
			crowd.absences, crowd.failedAttempts = nil, 0
			return answer
		}
		return nil
	})
}

func joinCrowd(seat int, _ time.Time) error {
	t := newTab(seat, dialect.libraryRetries())
	t.attendance = &attendance{address: net.IPv4(127, 1, byte(seat/250), byte(1+seat%250)), arrived: make(chan struct{})}
	go t.stayConnected()
	select {
	case <-t.attendance.arrived:
		return nil
	case <-time.After(patience):
		return fmt.Errorf("the subscriptions of visitor %d were not confirmed within %v", seat, patience)
	}
}

func (a *attendance) noteAttempt(c *connection) {
	a.update(func() {
		if a.current != nil {
			a.current.Attempts = append(a.current.Attempts, [2]float64{unixSeconds(c.began)})
		}
	})
}

func (a *attendance) noteSubscribed(c *connection) {
	a.update(func() {
		if a.current == nil {
			close(a.arrived)
			return
		}
		a.current.Back, a.current.IsResumed = a.endAttempt(), c.isResumed
		a.current = nil
		crowd.away--
	})
}

func (a *attendance) noteEnd(c *connection) {
	a.update(func() {
		if c.wasSubscribed {
			a.current = &absence{Address: a.address.String(), Lost: unixSeconds(time.Now()), Attempts: [][2]float64{}}
			crowd.absences = append(crowd.absences, a.current)
			crowd.away++
		} else if a.current != nil {
			a.endAttempt()
			crowd.failedAttempts++
		}
	})
}

func (a *attendance) endAttempt() float64 {
	now := unixSeconds(time.Now())
	a.current.Attempts[len(a.current.Attempts)-1][1] = now
	return now
}

func (a *attendance) update(change func()) {
	if a != nil {
		crowd.Lock()
		defer crowd.Unlock()
		change()
	}
}

func unixSeconds(moment time.Time) float64 {
	return float64(moment.UnixMicro()) / 1e6
}
