// Pusher's protocol for a drill, either as pusher-js speaks it or with the positions that Riverbus's resume.js adds.

package main

import (
	"encoding/json"
	"fmt"
	"math/rand"
	"net/http"
	"strings"
	"time"

	"github.com/gorilla/websocket"
)

type pusherProtocol struct{ resumes bool }

func (pusherProtocol) path() string {
	return "/app/" + *key + "?protocol=7&client=js&version=8.4.0"
}

func (p pusherProtocol) newClient(t *tab) protocolClient {
	return &pusherClient{tab: t, prefix: "pusher", resumes: p.resumes, lastIDs: map[string]string{}}
}

func (pusherProtocol) libraryRetries() retryRule {
	return &pusherRetries{}
}

func (pusherProtocol) publishRequest(channel string, data payload, idempotencyKey string) request {
	event := object{"name": "update", "channels": []string{channel}, "data": encoded(data)}
	if idempotencyKey != "" {
		event["idempotency_key"] = idempotencyKey
	}
	body := encoded(event)
	return request{http.MethodPost, signed(http.MethodPost, "/apps/1/events", body), body}
}

func (pusherProtocol) queryRequest(room string) request {
	return request{http.MethodGet, signed(http.MethodGet, "/apps/1/channels/"+room+"/users", ""), ""}
}

type pusherFrame struct {
	Event, Channel, ID string
	Data               json.RawMessage
}

type pusherClient struct {
	tab     *tab
	prefix  string // of the protocol's own events
	resumes bool
	lastIDs map[string]string // by channel
}

func (*pusherClient) onOpen() {}

func (c *pusherClient) onFrame(text []byte) error {
	var frame pusherFrame
	if err := json.Unmarshal(text, &frame); err != nil {
		return err
	}
	return c.handle(frame)
}

func (c *pusherClient) handle(frame pusherFrame) error {
	if frame.ID != "" {
		c.lastIDs[frame.Channel] = frame.ID
	}
	switch frame.Event[strings.IndexByte(frame.Event, ':')+1:] {
	case "connection_established":
		c.tab.onConnected(c.heartbeatAfter(frame))
		c.subscribe(string(socketID.Find(frame.Data)))
	case "subscription_succeeded":
		c.tab.onSubscribed(frame.Channel)
	case "subscription_error":
		// pusher-js neither reconnects nor subscribes again, so a visitor of a crowd stays away.
		if c.tab.attendance == nil {
			return fmt.Errorf("a subscription failed: %s", frame.Data)
		}
	case "error":
		if c.tab.current.greeted.IsZero() { // pusher-js treats the code of this error like a close code
			return &websocket.CloseError{Code: dataOf[struct{ Code int }](frame).Code}
		}
	case "update":
		audit.deliver(c.tab, frame.Channel, dataOf[payload](frame))
	case "gap":
		audit.reportGap(c.tab, frame.Channel)
	case "member_removed":
		audit.reportDeparture(dataOf[struct {
			UserID string `json:"user_id"`
		}](frame).UserID)
	case "ping":
		c.tab.send(object{"event": c.prefix + ":pong", "data": object{}})
	}
	return nil
}

func (c *pusherClient) heartbeatAfter(greeting pusherFrame) heartbeat {
	beat := heartbeat{pusherActivityTimeout, pusherPongTimeout, object{"event": c.prefix + ":ping", "data": object{}}}
	if c.resumes {
		beat.idle, beat.timeout = resumableQuiet, resumablePatience+time.Duration(rand.Int63n(int64(resumablePatience/3)))
		beat.ping["data"] = object{"keepalive": true}
	}
	if seconds := dataOf[struct {
		ActivityTimeout float64 `json:"activity_timeout"`
	}](greeting).ActivityTimeout; seconds > 0 {
		beat.idle = min(beat.idle, duration(seconds))
	}
	return beat
}

func (c *pusherClient) subscribe(socket string) {
	for _, channel := range c.tab.channels {
		data := authorized(channel, c.tab.id, socket)
		if id := c.lastIDs[channel]; c.resumes && id != "" {
			data["since"], data["issued"] = id, true
		} else if c.resumes {
			data["since"] = "now"
		}
		c.tab.send(object{"event": c.prefix + ":subscribe", "data": data})
	}
}

func (*pusherClient) typingFrame(room string) object {
	return object{"event": "client-typing", "channel": room, "data": object{}}
}

// dataOf decodes a frame's data, which is JSON that may be wrapped in a string.
func dataOf[T any](frame pusherFrame) (data T) {
	text := string(frame.Data)
	json.Unmarshal(frame.Data, &text)
	json.Unmarshal([]byte(text), &data)
	return data
}

func encoded(value any) string {
	text, _ := json.Marshal(value)
	return string(text)
}
