// The drill's way to the servers: a load balancer that skips servers that are down, and a backend that retries.

package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand"
	"net/http"
	"strings"
	"sync/atomic"
	"syscall"
	"time"
)

// All servers get the same values, so that a pause reflects the server and not the defaults of its client library.
const (
	attemptTimeout = 2 * time.Second
	retryDelay     = 100 * time.Millisecond
)

var routedPorts atomic.Pointer[[]string]

type request struct{ method, path, body string }

func route(ports string) {
	list := strings.Split(ports, ",")
	routedPorts.Store(&list)
}

// balance tries the servers in random order, and returns the result of the first that accepts the connection.
func balance(try func(address string) error) (err error) {
	ports := *routedPorts.Load()
	for _, index := range rand.Perm(len(ports)) {
		if err = try("127.0.0.1:" + ports[index]); !errors.Is(err, syscall.ECONNREFUSED) {
			break
		}
	}
	return err
}

func attemptUntil(deadline time.Time, r request) (failures int, hasSucceeded bool) {
	for attempt(r) != nil {
		if failures++; time.Now().After(deadline) {
			return failures, false
		}
		time.Sleep(retryDelay)
	}
	return failures, true
}

func attempt(r request) error {
	return attemptWith(client(), attemptTimeout, r)
}

func attemptWith(backend *http.Client, timeout time.Duration, r request) error {
	return balance(func(address string) error {
		limited, cancel := context.WithTimeout(context.Background(), timeout)
		defer cancel()
		outgoing, _ := http.NewRequestWithContext(limited, r.method, origin("http", address)+r.path, strings.NewReader(r.body))
		outgoing.Header.Set("Content-Type", "application/json")
		response, err := backend.Do(outgoing)
		if err != nil {
			return err
		}
		defer response.Body.Close()
		body, err := io.ReadAll(response.Body)
		// Centrifugo reports most errors with status 200.
		if err == nil && (response.StatusCode != http.StatusOK || strings.HasPrefix(string(body), `{"error"`)) {
			err = fmt.Errorf("status %d: %s", response.StatusCode, body)
		}
		return err
	})
}
