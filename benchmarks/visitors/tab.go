// A tab is a visitor of a failure drill or a crowd. It reconnects whenever its connection ends, until it leaves.

package main

import (
	"crypto/tls"
	"fmt"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"github.com/gorilla/websocket"
)

// A protocol is what differs between the servers: their frames, their way to resume, and their HTTP API.
type protocol interface {
	path() string
	newClient(t *tab) protocolClient
	libraryRetries() retryRule
	publishRequest(channel string, data payload, idempotencyKey string) request
	queryRequest(room string) request
}

// A protocolClient outlives its connections, and so keeps the positions from which they resume.
type protocolClient interface {
	onOpen()
	onFrame(frame []byte) error // an error ends the connection
	typingFrame(room string) object
}

var protocols = map[string]protocol{
	"pusher":     pusherProtocol{},
	"riverbus":   pusherProtocol{resumes: true},
	"sockudo":    sockudoProtocol{},
	"centrifugo": centrifugoProtocol{},
}

type payload struct {
	Number int    `json:"number,omitempty"` // of an event that the audit follows
	IsTick bool   `json:"tick,omitempty"`
	Text   string `json:"text,omitempty"`
}

type tab struct {
	id         string
	seat       int
	channels   []string
	client     protocolClient
	retries    retryRule
	tlsConfig  *tls.Config // with the session cache of this browser
	attendance *attendance // only in a crowd
	current    *connection // used only by the goroutine that runs stayConnected
	watchdog   watchdog
	pongs      atomic.Int64 // answers to WebSocket pings

	sync.Mutex   // guards the following fields, and writes to the socket
	socket       *websocket.Conn
	confirmed    map[string]bool // by the current connection
	offlineUntil time.Time
	isClosed     bool
}

func newTab(seat int, retries retryRule) *tab {
	t := &tab{id: fmt.Sprint(lastID.Add(1)), seat: seat, retries: retries}
	t.channels = channelsOf(t.id, seat)
	t.client = dialect.newClient(t)
	if tlsConfig != nil {
		t.tlsConfig = tlsConfig.Clone()
		t.tlsConfig.ClientSessionCache = tls.NewLRUClientSessionCache(1)
		t.tlsConfig.CurvePreferences = []tls.CurveID{tls.X25519} // a post-quantum key would only slow the generator
	}
	return t
}

func (t *tab) stayConnected() {
	for {
		time.Sleep(t.offlineFor())
		if t.hasClosed() {
			return
		}
		t.current = &connection{began: time.Now()}
		t.attendance.noteAttempt(t.current)
		if socket := t.connect(); socket != nil {
			t.current.err = t.read(socket)
			t.disconnect()
		}
		t.attendance.noteEnd(t.current)
		delay, retries := t.retries.delayAfter(t.current)
		if !retries {
			return
		}
		time.Sleep(delay)
	}
}

func (t *tab) connect() (socket *websocket.Conn) {
	dialer := websocket.Dialer{HandshakeTimeout: t.retries.openTimeout(), TLSClientConfig: t.tlsConfig}
	if t.attendance != nil {
		dialer.NetDialContext = (&net.Dialer{LocalAddr: &net.TCPAddr{IP: t.attendance.address}}).DialContext
	}
	err := balance(func(address string) (err error) {
		socket, _, err = dialer.Dial(origin("ws", address)+dialect.path(), nil)
		return err
	})
	if err != nil {
		return nil
	}
	t.Lock()
	defer t.Unlock()
	if t.isClosed {
		closeAsBrowser(socket)
		return nil
	}
	t.socket, t.confirmed = socket, map[string]bool{}
	t.current.opened = time.Now()
	if secured, isSecured := socket.NetConn().(*tls.Conn); isSecured {
		t.current.isResumed = secured.ConnectionState().DidResume
	}
	socket.SetReadDeadline(t.retries.deadline(t.current))
	return socket
}

func (t *tab) read(socket *websocket.Conn) error {
	defer t.watchdog.stop()
	socket.SetPongHandler(func(string) error {
		t.pongs.Add(1)
		return nil
	})
	t.client.onOpen()
	for t.offlineFor() <= 0 {
		_, frame, err := socket.ReadMessage()
		t.watchdog.reset()
		if err != nil || t.offlineFor() > 0 {
			return err
		}
		if err := t.client.onFrame(frame); err != nil {
			return err
		}
	}
	return nil
}

// disconnect resets the connection. During an outage, the server hears of that only when the network has returned.
func (t *tab) disconnect() {
	t.Lock()
	link := t.socket.NetConn()
	t.socket, t.confirmed = nil, nil
	t.Unlock()
	time.Sleep(t.offlineFor())
	if secured, isSecured := link.(*tls.Conn); isSecured {
		link = secured.NetConn()
	}
	link.(*net.TCPConn).SetLinger(0)
	link.Close()
}

// loseNetwork discards everything that the server sends from now on, as when a phone moves to another network.
func (t *tab) loseNetwork(outage time.Duration) {
	t.Lock()
	defer t.Unlock()
	t.offlineUntil = time.Now().Add(outage)
	if t.socket != nil {
		t.socket.SetReadDeadline(time.Now())
	}
}

func (t *tab) offlineFor() time.Duration {
	t.Lock()
	defer t.Unlock()
	return time.Until(t.offlineUntil)
}

func (t *tab) hasClosed() bool {
	t.Lock()
	defer t.Unlock()
	return t.isClosed
}

func (t *tab) isSubscribed() bool {
	t.Lock()
	defer t.Unlock()
	return len(t.confirmed) == len(t.channels) && time.Now().After(t.offlineUntil)
}

func (t *tab) awaitSubscriptions(limit time.Duration) bool {
	return await(limit, t.isSubscribed)
}

// leave waits for the events that are owed to this tab, so that an event is never counted as lost because the tab left.
// It gives up only at the end of the drill, and only after its server has answered or its heartbeat has had its effect.
func (t *tab) leave() {
	began := time.Now()
	audit.unsubscribe(t)
	await(2*patience, func() bool { return audit.hasAnswersFor(t) })
	isServed := func() bool { return audit.hasDeliveredTo(t, began) && t.isSubscribed() }
	await(forever, func() bool { return isServed() || audit.isOverdue(t, began) })
	if !isServed() && t.awaitLossOfSilentConnection() {
		await(patience, isServed)
	}
	audit.checkRecovery(t, began)
	ledger.expect(hooksOfDeparture, t.id, time.Now())
	t.close()
}

// awaitLossOfSilentConnection pings the server. It returns false if the server answers, and true if the connection ends.
func (t *tab) awaitLossOfSilentConnection() bool {
	socket, pongs := t.currentSocket(), t.pongs.Load()
	if socket == nil {
		return false
	}
	socket.WriteControl(websocket.PingMessage, nil, time.Now().Add(attemptTimeout))
	await(silenceMax, func() bool { return t.pongs.Load() > pongs || t.currentSocket() != socket })
	return t.currentSocket() != socket
}

func (t *tab) currentSocket() *websocket.Conn {
	t.Lock()
	defer t.Unlock()
	return t.socket
}

func (t *tab) close() {
	audit.depart(t)
	t.Lock()
	defer t.Unlock()
	t.isClosed = true
	if t.socket != nil {
		closeAsBrowser(t.socket)
	}
}

func (t *tab) sendTyping() {
	if t.isSubscribed() {
		t.send(t.client.typingFrame(roomOf(t.seat)))
	}
}

// The protocols call the following methods.

func (t *tab) send(frame object) {
	t.Lock()
	defer t.Unlock()
	if t.socket != nil {
		t.socket.SetWriteDeadline(time.Now().Add(attemptTimeout))
		t.socket.WriteJSON(frame)
	}
}

// onConnected starts the client library's heartbeat, whose settings can depend on the server's greeting.
func (t *tab) onConnected(beat heartbeat) {
	socket := t.currentSocket()
	t.current.greeted = time.Now()
	socket.SetReadDeadline(t.retries.deadline(t.current))
	t.watchdog.start(beat, t.send, func() { socket.SetReadDeadline(time.Now()) })
}

func (t *tab) onSubscribed(channel string) {
	audit.subscribe(t, channel)
	t.Lock()
	defer t.Unlock()
	t.confirmed[channel] = true
	if len(t.confirmed) < len(t.channels) || t.current.wasSubscribed {
		return
	}
	t.current.wasSubscribed = true
	t.attendance.noteSubscribed(t.current)
	if time.Now().After(t.offlineUntil) {
		t.socket.SetReadDeadline(time.Time{})
	}
}

// await polls less often as time passes, so that thousands of waiting tabs do not take the servers' CPU.
func await(limit time.Duration, holds func() bool) bool {
	for began := time.Now(); !holds(); time.Sleep(min(10*time.Millisecond+time.Since(began)/10, time.Second/4)) {
		if time.Since(began) > limit {
			return false
		}
	}
	return true
}
