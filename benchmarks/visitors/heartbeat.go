// How the client libraries detect a silent server. docs/benchmarks/failures.md names the source of each setting.

package main

import (
	"sync"
	"time"
)

const (
	pusherActivityTimeout        = 120 * time.Second // unless the server's greeting names a shorter time
	pusherPongTimeout            = 30 * time.Second
	resumableQuiet               = 2500 * time.Millisecond
	resumablePatience            = 1500 * time.Millisecond // plus up to a third
	centrifugeMaxServerPingDelay = 10 * time.Second

	silenceMax = pusherActivityTimeout + pusherPongTimeout + patience // longer than the slowest heartbeat
)

// A heartbeat abandons a connection that has been silent for idle plus timeout.
type heartbeat struct {
	idle, timeout time.Duration
	ping          object // sent after idle; nil if only the server sends pings
}

// A watchdog applies a heartbeat to one connection at a time.
type watchdog struct {
	sync.Mutex
	beat          heartbeat
	ping, abandon *time.Timer // nil while there is no connection
}

func (w *watchdog) start(beat heartbeat, send func(object), abandon func()) {
	w.stop()
	w.Lock()
	defer w.Unlock()
	w.beat = beat
	w.ping = time.AfterFunc(beat.idle, func() {
		if beat.ping != nil {
			send(beat.ping)
		}
	})
	w.abandon = time.AfterFunc(beat.idle+beat.timeout, abandon)
}

// reset restarts the timers, because every frame from the server proves that the connection works.
func (w *watchdog) reset() {
	w.Lock()
	defer w.Unlock()
	if w.ping != nil {
		w.ping.Reset(w.beat.idle)
		w.abandon.Reset(w.beat.idle + w.beat.timeout)
	}
}

func (w *watchdog) stop() {
	w.Lock()
	defer w.Unlock()
	if w.ping != nil {
		w.ping.Stop()
		w.abandon.Stop()
		w.ping, w.abandon = nil, nil
	}
}
