package main

import (
	"bytes"
	"context"
	"errors"
	"strconv"
	"sync"
	"time"

	"github.com/tikv/client-go/v2/config"
	tikverr "github.com/tikv/client-go/v2/error"
	"github.com/tikv/client-go/v2/txnkv"
	"github.com/tikv/client-go/v2/txnkv/transaction"
)

// transactions are the steps on keys that transactions write.
type transactions struct {
	client *txnkv.Client
	prefix string
}

func openTransactions(addresses []string, prefix string) (*transactions, error) {
	config.UpdateGlobal(func(global *config.Config) { global.Security = security() })
	client, err := txnkv.NewClient(addresses)
	return &transactions{client, prefix}, err
}

func (t *transactions) steps() []step {
	return []step{
		{"optimistic: what is committed is seen by those who begin later", t.isolation},
		{"optimistic: of two writers the second learns of the conflict", t.conflict},
		{"transactions: scans both ways", t.scans},
		{"pessimistic: the second of two writers waits for the first", t.waiting},
		{"pessimistic: three writers of one counter lose nothing", t.counter},
		{"transactions: deletion of a range", t.deleteRange},
	}
}

func (t *transactions) key(name string) []byte { return []byte(t.prefix + name) }

// write commits some keys, each with its own name as its value.
func (t *transactions) write(ctx context.Context, names ...string) error {
	txn, err := t.client.Begin()
	if err != nil {
		return err
	}
	for _, name := range names {
		if err := txn.Set(t.key(name), []byte(name)); err != nil {
			return err
		}
	}
	return txn.Commit(ctx)
}

func (t *transactions) expectValue(ctx context.Context, txn *transaction.KVTxn, name, right string) error {
	entry, err := txn.Get(ctx, t.key(name))
	if tikverr.IsErrNotFound(err) {
		return expect("the value of "+name, nothing, right)
	}
	return first(err, expect("the value of "+name, string(valueOf(entry)), right))
}

func (t *transactions) isolation(ctx context.Context) error {
	before, err := t.client.Begin()
	if err != nil {
		return err
	}
	if err := t.write(ctx, "apple", "pear"); err != nil {
		return err
	}
	after, err := t.client.Begin()
	return first(err,
		t.expectValue(ctx, before, "apple", nothing),
		t.expectValue(ctx, after, "apple", "apple"),
		t.expectValue(ctx, after, "pear", "pear"),
		before.Rollback(),
		after.Rollback(),
	)
}

func (t *transactions) conflict(ctx context.Context) error {
	slow, err := t.client.Begin()
	if err != nil {
		return err
	}
	if err := first(slow.Set(t.key("conflict"), []byte("slow")), t.write(ctx, "conflict")); err != nil {
		return err
	}
	if err := slow.Commit(ctx); !tikverr.IsErrWriteConflict(err) {
		return expect("the second writer's error", err, errors.New("a write conflict"))
	}
	reader, err := t.client.Begin()
	return first(err, t.expectValue(ctx, reader, "conflict", "conflict"), reader.Rollback())
}

// iterator is what all versions of the client have in common.
type iterator interface {
	Valid() bool
	Key() []byte
	Value() []byte
	Next() error
}

func (t *transactions) scan(begin, end string, backwards bool) ([]string, error) {
	txn, err := t.client.Begin()
	if err != nil {
		return nil, err
	}
	var iter iterator
	if backwards {
		iter, err = iterReverse(txn, t.key(end), t.key(begin))
	} else {
		iter, err = txn.Iter(t.key(begin), t.key(end))
	}
	found := []string{}
	// Older clients know no lower bound.
	for err == nil && iter.Valid() && bytes.Compare(iter.Key(), t.key(begin)) >= 0 {
		found = append(found, string(iter.Value()))
		err = iter.Next()
	}
	return found, first(err, txn.Rollback())
}

func (t *transactions) scans(ctx context.Context) error {
	all := names("scan", 50)
	if err := t.write(ctx, all...); err != nil {
		return err
	}
	forwards, err := t.scan("scan", "scao", false)
	if err := first(err, expect("a scan", forwards, all)); err != nil {
		return err
	}
	backwards, err := t.scan("scan", "scao", true)
	return first(err, expect("a scan backwards", backwards, reversed(all)))
}

// How long the first writer keeps its lock, and the second waits at most.
const lockKept, lockWait = 300 * time.Millisecond, 10 * time.Second

func (t *transactions) waiting(ctx context.Context) error {
	holder, err := t.client.Begin()
	if err != nil {
		return err
	}
	holder.SetPessimistic(true)
	key := t.key("waiting")
	err = first(holder.LockKeysWithWaitTime(ctx, lockWait.Milliseconds(), key), holder.Set(key, []byte("first")))
	if err != nil {
		return err
	}
	committed := make(chan error, 1)
	began := time.Now()
	go func() {
		time.Sleep(lockKept)
		committed <- holder.Commit(ctx)
	}()
	var seen string
	err = t.update(ctx, "waiting", func(value string) string {
		seen = value
		return "second"
	})
	waited := time.Since(began) >= lockKept
	return first(err, <-committed, expect("the second writer found", seen, "first"), expect("it waited", waited, true))
}

// update locks a key and writes what change makes of its newest value. Whoever waited for the lock may learn that the
// key has changed meanwhile, and asks again: the client leaves that to its user.
func (t *transactions) update(ctx context.Context, name string, change func(string) string) error {
	txn, err := t.client.Begin()
	if err != nil {
		return err
	}
	txn.SetPessimistic(true)
	key := t.key(name)
	for err = txn.LockKeysWithWaitTime(ctx, lockWait.Milliseconds(), key); tikverr.IsErrWriteConflict(err); {
		err = txn.LockKeysWithWaitTime(ctx, lockWait.Milliseconds(), key)
	}
	if err != nil {
		return first(err, txn.Rollback())
	}
	// Nobody else writes the key now, so a new snapshot has its newest value.
	timestamp, err := t.client.GetTimestamp(ctx)
	if err != nil {
		return err
	}
	entry, err := t.client.GetSnapshot(timestamp).Get(ctx, key)
	if err != nil && !tikverr.IsErrNotFound(err) {
		return err
	}
	return first(txn.Set(key, []byte(change(string(valueOf(entry))))), txn.Commit(ctx))
}

func (t *transactions) counter(ctx context.Context) error {
	const writers, rounds = 3, 5
	results := make([]error, writers)
	var group sync.WaitGroup
	for writer := range results {
		group.Add(1)
		go func(result *error) {
			defer group.Done()
			for round := 0; round < rounds && *result == nil; round++ {
				*result = t.update(ctx, "counter", func(value string) string {
					number, _ := strconv.Atoi(value)
					return strconv.Itoa(number + 1)
				})
			}
		}(&results[writer])
	}
	group.Wait()
	reader, err := t.client.Begin()
	return first(first(results...), err, t.expectValue(ctx, reader, "counter", strconv.Itoa(writers*rounds)), reader.Rollback())
}

func (t *transactions) deleteRange(ctx context.Context) error {
	all := names("range", 30)
	if err := t.write(ctx, all...); err != nil {
		return err
	}
	if _, err := t.client.DeleteRange(ctx, t.key("range10"), t.key("range20"), 1); err != nil {
		return err
	}
	left, err := t.scan("range", "rangf", false)
	rest := append(append([]string{}, all[:10]...), all[20:]...)
	if err := first(err, expect("what is left", left, rest)); err != nil {
		return err
	}
	if _, err := t.client.DeleteRange(ctx, t.key(""), t.key("\xff"), 1); err != nil {
		return err
	}
	left, err = t.scan("", "\xff", false)
	return first(err, expect("keys after all are deleted", len(left), 0))
}
