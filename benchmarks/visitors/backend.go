// The backend's signed requests: events, and queries of who is there.

package main

import (
	"crypto/hmac"
	"crypto/md5"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"io"
	"math/rand"
	"net/http"
	"strings"
	"sync"
	"time"
)

const shareOfRoomEvents = 0.2

var (
	padding = strings.Repeat("x", 200)
	client  = sync.OnceValue(func() *http.Client {
		transport := &http.Transport{TLSClientConfig: tlsConfig, MaxIdleConnsPerHost: underWayMax, DisableCompression: true}
		return &http.Client{Transport: transport, Timeout: patience}
	})
)

func postEvent(seat int, due time.Time) {
	channel, readers := privateChannelOf(seat), 1
	if rand.Float64() < shareOfRoomEvents {
		channel, readers = roomOf(seat), roomSize
	}
	samples.expect("event", due, readers)
	data := fmt.Sprintf(`{"at":"%s","text":"%s"}`, stamp("event", due), padding)
	body, _ := json.Marshal(map[string]any{"name": "update", "channels": []string{channel}, "data": data})
	call(http.MethodPost, "/apps/1/events", string(body))
}

func query(seat int, due time.Time) {
	subject := privateChannelOf(seat)
	if seat%2 == 0 {
		subject = roomOf(seat) + "/users"
	}
	samples.expect("query", due, 1)
	if call(http.MethodGet, "/apps/1/channels/"+subject, "") {
		samples.arrive("query", due)
	}
}

// call makes a request, and returns whether it has succeeded.
func call(method, path, body string) bool {
	request, _ := http.NewRequest(method, anyServer("http")+signed(method, path, body), strings.NewReader(body))
	request.Header.Set("Content-Type", "application/json")
	response, err := client().Do(request)
	if err != nil {
		return false
	}
	defer response.Body.Close()
	io.Copy(io.Discard, response.Body)
	return response.StatusCode == http.StatusOK
}

// signed returns the path with the query string that authenticates the request.
func signed(method, path, body string) string {
	parameters := fmt.Sprintf("auth_key=%s&auth_timestamp=%d&auth_version=1.0", *key, time.Now().Unix())
	if body != "" {
		parameters += fmt.Sprintf("&body_md5=%x", md5.Sum([]byte(body)))
	}
	return path + "?" + parameters + "&auth_signature=" + sign(method+"\n"+path+"\n"+parameters)
}

func sign(text string) string {
	mac := hmac.New(sha256.New, []byte(*secret))
	mac.Write([]byte(text))
	return fmt.Sprintf("%x", mac.Sum(nil))
}
