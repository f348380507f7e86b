// Version 2 of Sockudo's protocol, which extends Pusher's with recovery.
//
// Like Sockudo's JavaScript client with connectionRecovery, this client drops repeated message IDs, and asks to resume
// after it has sent its subscriptions.

package main

import "encoding/json"

type sockudoProtocol struct{ pusherProtocol }

func (sockudoProtocol) path() string {
	return "/app/" + *key + "?protocol=2&client=js"
}

func (sockudoProtocol) newClient(t *tab) protocolClient {
	return &sockudoClient{
		pusherClient: pusherClient{tab: t, prefix: "sockudo", lastIDs: map[string]string{}},
		positions:    map[string]sockudoPosition{},
		seen:         map[string]bool{},
	}
}

type sockudoPosition struct {
	StreamID      string `json:"stream_id,omitempty"`
	Serial        uint64 `json:"serial"`
	LastMessageID string `json:"last_message_id,omitempty"`
}

type sockudoClient struct {
	pusherClient
	positions map[string]sockudoPosition // by channel
	seen      map[string]bool            // message IDs
}

func (c *sockudoClient) onFrame(text []byte) error {
	var frame struct {
		pusherFrame
		MessageID string `json:"message_id"`
		StreamID  string `json:"stream_id"`
		Serial    *uint64
	}
	if err := json.Unmarshal(text, &frame); err != nil || c.seen[frame.MessageID] {
		return err
	}
	if frame.MessageID != "" {
		c.seen[frame.MessageID] = true
	}
	if frame.Channel != "" && frame.Serial != nil {
		c.positions[frame.Channel] = sockudoPosition{frame.StreamID, *frame.Serial, frame.MessageID}
	}
	err := c.handle(frame.pusherFrame)
	switch frame.Event {
	case "sockudo:connection_established":
		if len(c.positions) > 0 {
			c.tab.send(object{"event": "sockudo:resume", "data": encoded(object{"channel_positions": c.positions})})
		}
	case "sockudo:resume_success":
		for _, recovered := range dataOf[struct {
			Recovered []struct {
				Channel  string
				Position *sockudoPosition
			}
		}](frame.pusherFrame).Recovered {
			if recovered.Position != nil {
				c.positions[recovered.Channel] = *recovered.Position
			}
		}
	case "sockudo:resume_failed":
		delete(c.positions, frame.Channel)
		audit.reportGap(c.tab, frame.Channel)
	}
	return err
}
