package main

import (
	"context"
	"errors"
	"math"
	"math/rand/v2"
	"strings"

	tikverr "github.com/tikv/client-go/v2/error"
	"github.com/tikv/client-go/v2/kv"
	"github.com/tikv/client-go/v2/tikv"
	"github.com/tikv/client-go/v2/txnkv"

	"nokv/compat/go/history/model"
)

// tikvClient is client-go, with each of its ways to read and to commit.
type tikvClient struct{ client *txnkv.Client }

func (c tikvClient) run(g group, kind kind, accesses []model.Access) (string, error) {
	ctx, cancel := context.WithTimeout(context.Background(), operationTimeout)
	defer cancel()
	if kind == get && rand.N(2) == 0 {
		return readSnapshot(ctx, c.client.GetSnapshot(math.MaxUint64), "newest", g, accesses)
	}
	start, err := c.client.GetTimestamp(ctx)
	if err != nil {
		return "begin", errors.Join(errNotWritten, err)
	}
	if kind == get || kind == getMany {
		return readSnapshot(ctx, c.client.GetSnapshot(start), "snapshot", g, accesses)
	}
	transaction, err := c.client.Begin(tikv.WithStartTS(start))
	if err != nil {
		return "begin", errors.Join(errNotWritten, err)
	}
	mode := [...]string{"two-phase", "async", "one-phase"}[rand.N(3)]
	transaction.SetEnableAsyncCommit(mode != "two-phase")
	transaction.SetEnable1PC(mode == "one-phase")
	for i, access := range accesses {
		if key := g.storedKey(access.Key); access.IsWrite {
			err = transaction.Set(key, []byte(valueHead(access.Key)+access.Value))
		} else {
			// Without the lock, snapshot isolation allows write skew.
			err = errors.Join(readKey(ctx, transaction.GetSnapshot(), g, &accesses[i]),
				transaction.LockKeysWithWaitTime(ctx, kv.LockNoWait, key))
		}
		if err != nil {
			return mode, errors.Join(errNotWritten, err, transaction.Rollback())
		}
	}
	if err = transaction.Commit(ctx); tikverr.IsErrWriteConflict(err) {
		err = errors.Join(errNotWritten, err)
	}
	return mode, err
}

func readSnapshot(ctx context.Context, s *txnkv.KVSnapshot, how string, g group, reads []model.Access) (string, error) {
	if rand.N(3) == 0 {
		s.SetReplicaRead(kv.ReplicaReadFollower)
		how += " on a follower"
	}
	if len(reads) == 1 {
		return how, readKey(ctx, s, g, &reads[0])
	}
	var keys [][]byte
	for _, read := range reads {
		keys = append(keys, g.storedKey(read.Key))
	}
	entries, err := s.BatchGet(ctx, keys)
	for i, read := range reads {
		reads[i].Value = strings.TrimPrefix(string(entries[string(keys[i])].Value), valueHead(read.Key))
	}
	return how, err
}

func readKey(ctx context.Context, s *txnkv.KVSnapshot, g group, read *model.Access) error {
	entry, err := s.Get(ctx, g.storedKey(read.Key))
	if tikverr.IsErrNotFound(err) {
		return nil
	}
	read.Value = strings.TrimPrefix(string(entry.Value), valueHead(read.Key))
	return err
}
