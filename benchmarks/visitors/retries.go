// When a tab abandons an attempt to connect, and when it tries again. docs/benchmarks/failures.md names the sources.

package main

import (
	"errors"
	"math/rand"
	"net"
	"time"

	"github.com/gorilla/websocket"
)

const (
	subscribeTimeout = 5 * time.Second // in a drill, a connection whose subscriptions take longer is replaced

	pusherRetryDelay = time.Second
	pusherTimeoutMin = 15 * time.Second
	pusherTimeoutMax = 60 * time.Second

	centrifugeTimeout  = 5 * time.Second
	centrifugeDelayMin = 500 * time.Millisecond
	centrifugeDelayMax = 20 * time.Second
)

// A connection records how far one attempt has progressed. The time of a stage is zero until the stage is reached.
type connection struct {
	began, opened, greeted time.Time
	isResumed              bool // by TLS
	wasSubscribed          bool
	err                    error // why the connection ended
}

// A retryRule belongs to one tab.
type retryRule interface {
	openTimeout() time.Duration
	deadline(c *connection) time.Time // for the next stage of an open connection; zero if there is none
	delayAfter(c *connection) (delay time.Duration, retries bool)
}

// promptRetries reconnects immediately after an established connection, and after retryDelay if an attempt has failed.
type promptRetries struct{}

func (promptRetries) openTimeout() time.Duration { return attemptTimeout }

func (promptRetries) deadline(c *connection) time.Time { return c.opened.Add(subscribeTimeout) }

func (promptRetries) delayAfter(c *connection) (time.Duration, bool) {
	if c.wasSubscribed {
		return 0, true
	}
	return retryDelay, true
}

// pusherRetries follows pusher-js, which has no jitter and no timeout for subscriptions.
type pusherRetries struct{ failures int }

func (r *pusherRetries) openTimeout() time.Duration {
	return min(pusherTimeoutMin<<min(r.failures, 8), pusherTimeoutMax)
}

func (r *pusherRetries) deadline(c *connection) time.Time {
	if c.greeted.IsZero() {
		return c.began.Add(r.openTimeout())
	}
	return time.Time{}
}

func (r *pusherRetries) delayAfter(c *connection) (time.Duration, bool) {
	failure, isNetworkError := errors.AsType[net.Error](c.err)
	hasTimedOut := isNetworkError && failure.Timeout()
	if c.opened.IsZero() || c.greeted.IsZero() && hasTimedOut {
		// Even after an immediate refusal, such as status 503, pusher-js waits until the attempt's timeout has passed.
		next := c.began.Add(r.openTimeout())
		r.failures++
		return time.Until(next), true
	}
	r.failures = 0
	code := 0
	if closure, isClosure := errors.AsType[*websocket.CloseError](c.err); isClosure {
		code = closure.Code
	}
	switch {
	case hasTimedOut, code == 4000, code/100 == 42:
		return 0, true
	case code < 4000, code/100 == 41:
		return pusherRetryDelay, true
	}
	return 0, false
}

// centrifugeRetries follows centrifuge-js: exponential backoff with full jitter, and a timeout for each stage.
type centrifugeRetries struct{ failures int }

func (*centrifugeRetries) openTimeout() time.Duration { return centrifugeTimeout }

func (*centrifugeRetries) deadline(*connection) time.Time { return time.Now().Add(centrifugeTimeout) }

func (r *centrifugeRetries) delayAfter(c *connection) (time.Duration, bool) {
	if !c.greeted.IsZero() {
		r.failures = 0
	}
	jitter := rand.Int63n(int64(min(centrifugeDelayMin<<min(r.failures, 8), centrifugeDelayMax)))
	r.failures++
	return min(centrifugeDelayMin+time.Duration(jitter), centrifugeDelayMax), true
}
