package main

import (
	"context"
	"log"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// The library sends the keep-alives that are due at this interval, counted from a client's first KeepAlive call.
const sendInterval = 500 * time.Millisecond

// A keptLease is renewed by the library's KeepAlive.
type keptLease struct {
	id       clientv3.LeaseID
	renewals []renewal
	// Whether the library told its caller that the lease had ended.
	ended bool
}

type renewal struct {
	member        uint64
	at            time.Time
	sincePrevious time.Duration
}

// runLeases keeps leases alive, and counts those that are lost. KeepAlive does not reveal when it sends a request,
// so the latency that is recorded for a renewal is the time since the lease's previous one.
func runLeases(clients clientPool) *measurement {
	leases := make([]keptLease, *leaseCount)
	stop := make(chan struct{})
	var receivers sync.WaitGroup
	grantsInFlight := make(chan struct{}, *callers)
	inParallel(len(leases), func(n int) {
		time.Sleep(grantDelay(n, len(clients)))
		grantsInFlight <- struct{}{}
		responses := leases[n].grantAndKeepAlive(clients.pick(n))
		<-grantsInFlight
		receivers.Go(func() { leases[n].receiveRenewals(responses, stop) })
	})
	m := startMeasurement()
	time.Sleep(time.Until(m.until))
	close(stop)
	receivers.Wait()
	listed := listLeases(clients[0])
	for _, lease := range leases {
		for _, r := range lease.renewals {
			m.record(r.member, r.at, r.sincePrevious)
		}
		if lease.ended || !listed[lease.id] {
			m.LostLeases++
		}
	}
	return m
}

// grantDelay spreads the leases over one renewal period, and the clients over one sendInterval. Otherwise all
// renewals would arrive in bursts, which independent programs do not cause.
func grantDelay(n, clients int) time.Duration {
	period := (time.Duration(*leaseTTL) * time.Second / 3).Truncate(sendInterval) + sendInterval
	return period*time.Duration(n)/time.Duration(*leaseCount) + sendInterval*time.Duration(n%clients)/time.Duration(clients)
}

func (l *keptLease) grantAndKeepAlive(client *clientv3.Client) <-chan *clientv3.LeaseKeepAliveResponse {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	l.id = must(client.Grant(ctx, *leaseTTL)).ID
	return must(client.KeepAlive(context.Background(), l.id))
}

func (l *keptLease) receiveRenewals(responses <-chan *clientv3.LeaseKeepAliveResponse, stop <-chan struct{}) {
	previous := time.Now()
	for {
		select {
		case <-stop:
			return
		case response, open := <-responses:
			if !open {
				l.ended = true
				return
			}
			if response.TTL != *leaseTTL {
				log.Fatalf("lease %x was renewed for %d s, expected %d s", l.id, response.TTL, *leaseTTL)
			}
			now := time.Now()
			l.renewals = append(l.renewals, renewal{response.MemberId, now, now.Sub(previous)})
			previous = now
		}
	}
}

func listLeases(client *clientv3.Client) map[clientv3.LeaseID]bool {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	listed := map[clientv3.LeaseID]bool{}
	for _, lease := range must(client.Leases(ctx)).Leases {
		listed[lease.ID] = true
	}
	return listed
}
