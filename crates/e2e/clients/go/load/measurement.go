package main

import (
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// A measurement paces calls and collects their latencies.
type measurement struct {
	from, until time.Time
	mutex       sync.Mutex
	// By the ID of the member that answered.
	Latencies  map[uint64][]time.Duration `json:"latencies_ns"`
	LostLeases int                        `json:"lost_leases,omitempty"`
}

// startMeasurement reports that the setup is complete, and reads the window.
func startMeasurement() *measurement {
	fmt.Println("ready")
	var from, until time.Duration
	must(fmt.Scanln(&from, &until))
	now := time.Now()
	return &measurement{from: now.Add(from), until: now.Add(until), Latencies: map[uint64][]time.Duration{}}
}

// run makes numbered calls as --rate or --callers says, and returns how many, including those of the warm-up.
func (m *measurement) run(clients clientPool, call measuredCall) int64 {
	var count atomic.Int64
	timeCall := func(caller int) {
		started := time.Now()
		member := call(clients.pick(caller), int(count.Add(1)))
		m.record(member, started, time.Since(started))
	}
	if *rate > 0 {
		m.atRate(*rate, timeCall)
	} else {
		inParallel(*callers, func(caller int) {
			for time.Now().Before(m.until) {
				timeCall(caller)
			}
		})
	}
	return count.Load()
}

// A measuredCall returns the ID of the member that answered.
type measuredCall func(client *clientv3.Client, n int) uint64

// record counts a call by its start, so that a stall at the end of the window is not missed.
func (m *measurement) record(member uint64, started time.Time, latency time.Duration) {
	if started.After(m.from) && started.Before(m.until) {
		m.mutex.Lock()
		defer m.mutex.Unlock()
		m.Latencies[member] = append(m.Latencies[member], latency)
	}
}

// atRate starts calls on schedule, whether or not earlier ones have returned. Their latency need not count from the
// time they were due, which would add the error of Go's timers: up to a millisecond.
func (m *measurement) atRate(perSecond int, call func(n int)) {
	var calls sync.WaitGroup
	for n, due := 0, time.Now(); due.Before(m.until); n++ {
		calls.Go(func() { call(n) })
		due = due.Add(time.Second / time.Duration(perSecond))
		time.Sleep(time.Until(due))
	}
	calls.Wait()
}

func inParallel(count int, work func(n int)) {
	var group sync.WaitGroup
	for n := range count {
		group.Go(func() { work(n) })
	}
	group.Wait()
}
