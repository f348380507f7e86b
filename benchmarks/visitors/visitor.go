// A visitor has a WebSocket with a public channel, a private one, and the presence room of its seat.

package main

import (
	"bytes"
	"fmt"
	"log"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/gorilla/websocket"
)

const (
	roomSize       = 5
	privatePrefix  = "private-user."
	channelsOfEach = 3
)

var (
	seats    []atomic.Pointer[visitor]
	lastID   atomic.Int64
	socketID = regexp.MustCompile(`\d+\.\d+`)
)

type object = map[string]any

type visitor struct {
	id      string
	socket  *websocket.Conn
	writing sync.Mutex
}

func fillSeats(atOnce int, take func(seat int, due time.Time) error) {
	var filling sync.WaitGroup
	for first := range atOnce {
		filling.Go(func() {
			for seat := first; seat < *seatCount; seat += atOnce {
				if err := take(seat, time.Now()); err != nil {
					log.Fatalf("a first visitor could not subscribe: %v", err)
				}
			}
		})
	}
	filling.Wait()
}

func emptySeats() {
	for seat := range seats {
		seats[seat].Load().leave()
	}
}

func view(seat int, due time.Time) {
	samples.expect("view", due, 1)
	samples.expect("webhook", due, len(hooksOfArrival))
	if takeSeat(seat, due) == nil {
		samples.arrive("view", due)
	}
}

// takeSeat subscribes a new visitor, and then lets the seat's last one leave. So overload does not shrink the audience.
func takeSeat(seat int, due time.Time) error {
	dialer := websocket.Dialer{HandshakeTimeout: patience, TLSClientConfig: tlsConfig}
	socket, _, err := dialer.Dial(anyServer("ws")+"/app/"+*key+"?protocol=7&client=js&version=8.4.0", nil)
	if err != nil {
		return err
	}
	newcomer := &visitor{id: fmt.Sprint(lastID.Add(1)), socket: socket}
	ledger.expect(hooksOfArrival, newcomer.id, due)
	if err := newcomer.subscribe(seat); err != nil {
		ledger.forget(newcomer.id)
		socket.Close()
		return err
	}
	go newcomer.keepReading()
	if former := seats[seat].Swap(newcomer); former != nil {
		former.leave()
	}
	return nil
}

func sendClientEvent(seat int, due time.Time) {
	samples.expect("client_event", due, roomSize-1)
	data := map[string]string{"at": stamp("client_event", due)}
	seats[seat].Load().send(map[string]any{"event": "client-typing", "channel": roomOf(seat), "data": data})
}

func roomOf(seat int) string {
	return fmt.Sprint("presence-room.", seat/roomSize)
}

func channelsOf(id string, seat int) []string {
	return []string{"news", privatePrefix + id, roomOf(seat)}
}

// authorized returns the data of a user's subscription, with the signature that the channel requires.
func authorized(channel, user, socket string) object {
	data := object{"channel": channel}
	switch {
	case strings.HasPrefix(channel, "private-"):
		data["auth"] = *key + ":" + sign(socket+":"+channel)
	case strings.HasPrefix(channel, "presence-"):
		member := fmt.Sprintf(`{"user_id":"%s","user_info":{"name":"Visitor %s"}}`, user, user)
		data["auth"], data["channel_data"] = *key+":"+sign(socket+":"+channel+":"+member), member
	}
	return data
}

func privateChannelOf(seat int) string {
	return privatePrefix + seats[seat].Load().id
}

// stamp returns the text by which a reader finds an event's kind and delay, without parsing JSON.
func stamp(kind string, due time.Time) string {
	return fmt.Sprintf("@%s@%d@", kind, due.UnixMicro())
}

func (v *visitor) subscribe(seat int) error {
	v.socket.SetReadDeadline(time.Now().Add(patience))
	defer v.socket.SetReadDeadline(time.Time{})
	greeting, err := v.read()
	if err != nil {
		return err
	}
	for _, channel := range channelsOf(v.id, seat) {
		v.send(object{"event": "pusher:subscribe", "data": authorized(channel, v.id, string(socketID.Find(greeting)))})
	}
	for confirmed := 0; confirmed < channelsOfEach; {
		frame, err := v.read()
		if err != nil {
			return err
		}
		confirmed += bytes.Count(frame, []byte("subscription_succeeded"))
	}
	return nil
}

func (v *visitor) send(frame map[string]any) {
	v.writing.Lock()
	defer v.writing.Unlock()
	v.socket.WriteJSON(frame)
}

// read returns the next frame, and records its delay if it has a stamp.
func (v *visitor) read() ([]byte, error) {
	_, frame, err := v.socket.ReadMessage()
	if parts := bytes.Split(frame, []byte("@")); len(parts) == 4 {
		due, _ := strconv.ParseInt(string(parts[2]), 10, 64)
		samples.arrive(string(parts[1]), time.UnixMicro(due))
	}
	return frame, err
}

func (v *visitor) keepReading() {
	for {
		if _, err := v.read(); err != nil {
			return
		}
	}
}

func (v *visitor) leave() {
	ledger.expect(hooksOfDeparture, v.id, time.Now())
	closeAsBrowser(v.socket)
}

func closeAsBrowser(socket *websocket.Conn) {
	goodbye := websocket.FormatCloseMessage(websocket.CloseGoingAway, "")
	socket.WriteControl(websocket.CloseMessage, goodbye, time.Now().Add(time.Second))
	socket.Close()
}
