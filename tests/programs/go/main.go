// The scenario of asynq, its backlog, and its load for benchmarks/application_loads.py.
// scenario.py describes the input and output of a scenario.
package main

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hibiken/asynq"
)

const (
	jobsMax     = 3000
	backlog     = 10_000
	concurrency = 20
	waitingMax  = 1000 // jobs that a load has added, and that are not done
	patience    = 2 * time.Minute
	pause       = 10 * time.Millisecond
)

func check[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func until(what string, condition func() bool) {
	for deadline := time.Now().Add(patience); !condition(); time.Sleep(pause) {
		if time.Now().After(deadline) {
			panic("not in time: " + what)
		}
	}
}

func say(word string, value any) {
	fmt.Println(word, string(check(json.Marshal(value))))
}

func enqueue(client *asynq.Client, number int) {
	check(client.Enqueue(asynq.NewTask("job", []byte(strconv.Itoa(number)))))
}

func work(redis asynq.RedisClientOpt, job func(number int)) {
	config := asynq.Config{Concurrency: concurrency, TaskCheckInterval: pause, LogLevel: asynq.WarnLevel}
	check(0, asynq.NewServer(redis, config).Start(asynq.HandlerFunc(func(_ context.Context, task *asynq.Task) error {
		job(check(strconv.Atoi(string(task.Payload()))))
		return nil
	})))
}

// Repeats `step` in several goroutines until it returns false.
func together(step func() bool) {
	var group sync.WaitGroup
	for range concurrency {
		group.Go(func() {
			for step() {
			}
		})
	}
	group.Wait()
}

func scenario(redis asynq.RedisClientOpt, client *asynq.Client) {
	var hasEnded atomic.Bool
	go func() {
		check(io.Copy(io.Discard, os.Stdin))
		hasEnded.Store(true)
	}()
	jobs, done := make(chan int, 2*jobsMax), []int{}
	work(redis, func(number int) { jobs <- number })
	for number := 0; number < jobsMax && !hasEnded.Load(); number++ {
		enqueue(client, number)
		until("a job is done", func() bool { return len(jobs) > number })
		say("acknowledged", number)
		time.Sleep(5 * pause)
	}
	for len(jobs) > 0 {
		done = append(done, <-jobs)
	}
	say("found", map[string][]int{"done": done})
}

// One script deletes all pending tasks.
func deleteBacklog(redis asynq.RedisClientOpt, client *asynq.Client) {
	var added atomic.Int64
	together(func() bool {
		number := int(added.Add(1))
		if number <= backlog {
			enqueue(client, number)
		}
		return number < backlog
	})
	inspector := asynq.NewInspector(redis)
	deleted := check(inspector.DeleteAllPendingTasks("default"))
	say("found", map[string]int{"deleted": deleted, "left": check(inspector.GetQueueInfo("default")).Size})
}

// For each line with a number of seconds: adds jobs for so long, waits until all are done, and prints their count.
func load(redis asynq.RedisClientOpt, client *asynq.Client) {
	var added, done atomic.Int64
	work(redis, func(int) { done.Add(1) })
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		seconds, began, before := check(strconv.ParseFloat(lines.Text(), 64)), time.Now(), added.Load()
		together(func() bool {
			until("jobs are done", func() bool { return added.Load()-done.Load() < waitingMax })
			enqueue(client, int(added.Add(1)))
			return time.Since(began).Seconds() < seconds
		})
		until("all jobs are done once", func() bool { return done.Load() == added.Load() })
		fmt.Printf("{\"sent\": %d, \"seconds\": %f}\n", added.Load()-before, time.Since(began).Seconds())
	}
}

func main() {
	var given struct {
		Port int
		Mode string
	}
	check(0, json.Unmarshal([]byte(os.Args[1]), &given))
	redis := asynq.RedisClientOpt{Addr: fmt.Sprintf("127.0.0.1:%d", given.Port), ReadTimeout: patience}
	modes := map[string]func(asynq.RedisClientOpt, *asynq.Client){"": scenario, "backlog": deleteBacklog, "load": load}
	modes[given.Mode](redis, asynq.NewClient(redis))
}
