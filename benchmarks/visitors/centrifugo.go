// Centrifugo's JSON protocol with stream recovery, as its client libraries speak it.
//
// Centrifugo announces connections instead of users. This client therefore keeps the room's connections, and regards
// a user as gone when the last of the user's connections has left.

package main

import (
	"bytes"
	"crypto/hmac"
	"crypto/sha256"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strings"
)

// The IDs of commands. A subscription has firstSubscriptionID plus the index of its channel.
const (
	connectID = iota + 1
	presenceID
	typingID
	firstSubscriptionID
)

const roomNamespace = "rooms:"

type centrifugoProtocol struct{}

func (centrifugoProtocol) path() string {
	return "/connection/websocket"
}

func (centrifugoProtocol) newClient(t *tab) protocolClient {
	return &centrifugoClient{tab: t, positions: map[string]centrifugoPosition{}}
}

func (centrifugoProtocol) libraryRetries() retryRule {
	return &centrifugeRetries{}
}

func (centrifugoProtocol) publishRequest(channel string, data payload, idempotencyKey string) request {
	body := object{"channel": withNamespace(channel), "data": data, "idempotency_key": idempotencyKey}
	return request{http.MethodPost, "/api/publish", encoded(body)}
}

func (centrifugoProtocol) queryRequest(room string) request {
	return request{http.MethodPost, "/api/presence", encoded(object{"channel": withNamespace(room)})}
}

type centrifugoPosition struct {
	Epoch  string
	Offset uint64
}

type centrifugoMember struct{ User, Client string }

type centrifugoPublication struct {
	Data   payload
	Offset uint64
}

type centrifugoReply struct {
	ID        int
	Error     *struct{ Message string }
	Connect   *struct{ Ping float64 } // the seconds between the server's pings
	Presence  *struct{ Presence map[string]centrifugoMember }
	Subscribe *struct {
		centrifugoPosition
		WasRecovering bool `json:"was_recovering"`
		Recovered     bool
		Publications  []centrifugoPublication
	}
	Push *centrifugoPush
}

type centrifugoPush struct {
	Channel     string
	Pub         *centrifugoPublication
	Join, Leave *struct{ Info centrifugoMember }
	Unsubscribe *struct{}
}

type centrifugoClient struct {
	tab       *tab
	positions map[string]centrifugoPosition // by channel
	users     map[string]string             // of the room, by connection
}

func (c *centrifugoClient) onOpen() {
	c.users = map[string]string{}
	c.tab.send(object{"id": connectID, "connect": object{"token": tokenOf(c.tab.id)}})
}

func (c *centrifugoClient) onFrame(frame []byte) error {
	for line := range bytes.Lines(frame) {
		var reply centrifugoReply
		if err := json.Unmarshal(line, &reply); err != nil {
			return err
		}
		switch {
		case reply.Error != nil && reply.ID != typingID:
			return fmt.Errorf("command %d failed: %s", reply.ID, reply.Error.Message)
		case reply.Connect != nil:
			c.tab.onConnected(heartbeat{idle: duration(reply.Connect.Ping), timeout: centrifugeMaxServerPingDelay})
			for _, channel := range c.tab.channels {
				c.subscribe(channel)
			}
		case reply.Subscribe != nil:
			c.onSubscribed(c.tab.channels[reply.ID-firstSubscriptionID], reply)
		case reply.Presence != nil:
			for connection, member := range reply.Presence.Presence {
				c.users[connection] = member.User
			}
		case reply.Push != nil:
			c.onPush(*reply.Push)
		case reply.ID == 0: // a ping
			c.tab.send(object{})
		}
	}
	return nil
}

func (c *centrifugoClient) subscribe(channel string) {
	command := object{"channel": withNamespace(channel)}
	if position, isKnown := c.positions[channel]; isKnown {
		command["recover"], command["epoch"], command["offset"] = true, position.Epoch, position.Offset
	}
	c.tab.send(object{"id": firstSubscriptionID + slices.Index(c.tab.channels, channel), "subscribe": command})
}

func (c *centrifugoClient) onSubscribed(channel string, reply centrifugoReply) {
	result := reply.Subscribe
	c.positions[channel] = result.centrifugoPosition
	c.tab.onSubscribed(channel)
	if result.WasRecovering && !result.Recovered {
		audit.reportGap(c.tab, channel)
	}
	for _, publication := range result.Publications {
		c.onPublication(channel, publication)
	}
	if channel == roomOf(c.tab.seat) {
		c.tab.send(object{"id": presenceID, "presence": object{"channel": withNamespace(channel)}})
	}
}

func (c *centrifugoClient) onPublication(channel string, publication centrifugoPublication) {
	c.positions[channel] = centrifugoPosition{c.positions[channel].Epoch, publication.Offset}
	audit.deliver(c.tab, channel, publication.Data)
}

func (c *centrifugoClient) onPush(push centrifugoPush) {
	channel := strings.TrimPrefix(push.Channel, roomNamespace)
	switch {
	case push.Pub != nil:
		c.onPublication(channel, *push.Pub)
	case push.Join != nil:
		c.users[push.Join.Info.Client] = push.Join.Info.User
	case push.Leave != nil:
		delete(c.users, push.Leave.Info.Client)
		if user := push.Leave.Info.User; !slices.Contains(slices.Collect(maps.Values(c.users)), user) {
			audit.reportDeparture(user)
		}
	case push.Unsubscribe != nil: // the server has noticed that the subscription is behind its stream
		c.subscribe(channel)
	}
}

func (*centrifugoClient) typingFrame(room string) object {
	return object{"id": typingID, "publish": object{"channel": withNamespace(room), "data": object{}}}
}

// withNamespace moves rooms to a namespace of their own, because only rooms need presence.
func withNamespace(channel string) string {
	if strings.HasPrefix(channel, "presence-") {
		return roomNamespace + channel
	}
	return channel
}

func tokenOf(user string) string {
	encode := base64.RawURLEncoding.EncodeToString
	text := encode([]byte(`{"alg":"HS256","typ":"JWT"}`)) + "." + encode([]byte(encoded(object{"sub": user})))
	mac := hmac.New(sha256.New, []byte(*secret))
	mac.Write([]byte(text))
	return text + "." + encode(mac.Sum(nil))
}
