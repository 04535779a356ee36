package main

import (
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"nokv/compat/go/history/model"
)

const (
	// The clients of a team work on one group of keys, and go on to a new one after groupMoves. That bounds each
	// search of the checker, however long the run is.
	teams      = 12
	groupMoves = 100
	// Longer than a fault, so that the responses of a node that returns are judged too.
	operationTimeout = faultTime + 2*time.Second
)

// Any other error leaves the outcome of a write unknown.
var (
	errNotWritten = errors.New("not written")
	errUnexpected = errors.New("unexpected response")
)

type kind int

const (
	get kind = iota
	put
	getMany
	putMany
	// Writes one key and reads another.
	txn
)

var (
	kindNames = [...]string{"get", "put", "get-many", "put-many", "txn"}
	protocols = [...]string{"HTTP", "Redis", "client-go"}
)

type client interface {
	// run performs one transaction, fills in its reads, and says how it was sent.
	run(group, kind, []model.Access) (string, error)
}

// fillReads takes one value for each access.
func fillReads(accesses []model.Access, values []string) error {
	if len(values) != len(accesses) {
		return fmt.Errorf("%w: %q for %d keys", errUnexpected, values, len(accesses))
	}
	for i, value := range values {
		if !accesses[i].IsWrite {
			accesses[i].Value = value
		}
	}
	return nil
}

// member is a sequential client in a team.
type member struct {
	client
	id, protocol int
	keys         []int
}

// tally counts operations by protocol, kind and outcome.
type tally [len(protocols)][len(kindNames)][model.Unknown + 1]int

type workload struct {
	began     time.Time
	isOver    atomic.Bool
	running   sync.WaitGroup
	lastValue atomic.Int64

	mutex      sync.Mutex
	histories  map[group][]model.Operation
	counts     tally
	lastErrors [len(protocols)]error
	unexpected error
}

func startWorkload(c *cluster, tikv client) *workload {
	w := &workload{began: time.Now(), histories: map[group][]model.Operation{}}
	for team := range teams {
		one, other := c.nodes[team%nodeCount], c.nodes[(team+1)%nodeCount]
		var moves atomic.Int64
		next := func() group { return group(int(moves.Add(1))/groupMoves*teams + team) }
		for _, m := range []member{
			{newHTTPClient(one), 0, 0, []int{0, 1}}, {newHTTPClient(other), 1, 0, []int{1, 0}},
			{&redisClient{node: one}, 2, 1, []int{2, 3}}, {&redisClient{node: other}, 3, 1, []int{3, 2}},
			{tikv, 4, 2, []int{0, 1, 2, 3}},
		} {
			w.running.Go(func() {
				for !w.isOver.Load() {
					if team < teams/2 {
						w.mix(m, next)
					} else {
						w.race(m, next)
					}
				}
			})
		}
	}
	return w
}

// mix runs any operation on any of the member's keys.
func (w *workload) mix(m member, next func() group) {
	order := rand.Perm(len(m.keys))
	one, other := m.keys[order[0]], m.keys[order[1]]
	choices := [...][]model.Access{
		get: reads(one), put: {w.write(one)}, getMany: reads(m.keys...), putMany: {w.write(one), w.write(other)},
		txn: {w.write(one), {Key: other}},
	}
	choice := rand.N(len(choices))
	_ = w.record(m, next(), kind(choice), choices[choice]...)
	// Gateways retry after a conflict and client-go does not, so they must leave it room.
	pause := 2 * slowLinkDelay
	if len(m.keys) == model.Keys {
		pause /= 10
	}
	time.Sleep(rand.N(pause))
}

// race plays a mutual exclusion, which shows a wrong order across keys far more often than chance does. Each of two
// clients writes its own key and reads the other's, one of them in a single transaction. client-go watches.
func (w *workload) race(m member, next func() group) {
	own, other, g := m.keys[0], m.keys[1], next()
	switch isOnVictim := own%nodeCount == 0; {
	case len(m.keys) == model.Keys:
		_ = w.record(m, g, getMany, reads(m.keys...)...)
	case !isOnVictim:
		_ = w.record(m, g, put, w.write(own))
		_ = w.record(m, g, get, reads(other)...)
		// A transaction that conflicts all the time would lock what it reads.
		time.Sleep(rand.N(4 * slowLinkDelay))
	case rand.N(3) == 0:
		_ = w.record(m, g, put, w.write(own))
	default:
		_ = w.record(m, g, txn, w.write(own), model.Access{Key: other})
	}
	time.Sleep(rand.N(slowLinkDelay))
}

func (w *workload) write(key int) model.Access {
	return model.Access{Key: key, IsWrite: true, Value: fmt.Sprint(w.lastValue.Add(1))}
}

func reads(keys ...int) (accesses []model.Access) {
	for _, key := range keys {
		accesses = append(accesses, model.Access{Key: key})
	}
	return accesses
}

// record runs an operation, and adds it to the history of its group.
func (w *workload) record(m member, g group, kind kind, accesses ...model.Access) error {
	operation := model.Operation{Client: m.id, Accesses: accesses, Call: time.Since(w.began)}
	how, err := m.run(g, kind, accesses)
	operation.Return, operation.Via = time.Since(w.began), fmt.Sprintf("%s (%s)", protocols[m.protocol], how)
	w.mutex.Lock()
	defer w.mutex.Unlock()
	if err != nil {
		w.lastErrors[m.protocol], operation.Outcome = err, model.Unknown
		if kind == get || kind == getMany || errors.Is(err, errNotWritten) {
			operation.Outcome = model.Failed
		}
	}
	if errors.Is(err, errUnexpected) && w.unexpected == nil {
		w.unexpected = fmt.Errorf("at %v: %v: %w", operation.Return, operation, err)
	}
	w.histories[g] = append(w.histories[g], operation)
	w.counts[m.protocol][kind][operation.Outcome]++
	return err
}

// awaitSuccesses waits for total more successful operations, and for ofEach of each kind over each protocol.
func (w *workload) awaitSuccesses(total, ofEach int) error {
	w.mutex.Lock()
	before := w.counts
	w.mutex.Unlock()
	return until(func() error {
		w.mutex.Lock()
		defer w.mutex.Unlock()
		missing := total
		for p, protocol := range protocols {
			for k, kind := range kindNames {
				got := w.counts[p][k][model.OK] - before[p][k][model.OK]
				if missing -= got; got < ofEach {
					return fmt.Errorf("%s %s succeeded %d times; last error: %v", protocol, kind, got, w.lastErrors[p])
				}
			}
		}
		if missing > 0 {
			return fmt.Errorf("only %d of %d operations succeeded; last errors: %v", total-missing, total, w.lastErrors)
		}
		return nil
	})
}

// finish stops the clients and reads every group once more, so that a write that was lost later is noticed.
func (w *workload) finish(tikv client) error {
	w.isOver.Store(true)
	w.running.Wait()
	reader := member{tikv, 5, 2, []int{0, 1, 2, 3}}
	for _, g := range slices.Sorted(maps.Keys(w.histories)) {
		if err := until(func() error { return w.record(reader, g, getMany, reads(reader.keys...)...) }); err != nil {
			return fmt.Errorf("the last read of group %d: %w", g, err)
		}
	}
	return w.unexpected
}
