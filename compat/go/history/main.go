// Program history checks that Redis, HTTP and client-go see one order of all transactions, which agrees with real
// time, while three nodes are killed, paused and partitioned. scripts/scenarios/history.sh runs it.
//
//	cluster.go                  the nodes, as processes
//	network.go                  a proxy in front of each node, which delays and cuts links
//	faults.go                   what happens to the nodes
//	keys.go                     the keys that the clients share
//	workload.go                 what the clients do, and its record
//	redis.go, http.go, tikv.go  the clients
//	model/                      the judgement, by Porcupine
package main

import (
	"cmp"
	"errors"
	"flag"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/anishathalye/porcupine"
	"github.com/pingcap/log"
	"github.com/tikv/client-go/v2/txnkv"
	"go.uber.org/zap"

	"nokv/compat/go/history/model"
)

const (
	// Far beyond anything that should happen.
	patience     = 2 * time.Minute
	pollInterval = 50 * time.Millisecond
	savedMax     = 5
)

func main() {
	binary := flag.String("nokv", "", "the binary to test")
	workdir := flag.String("workdir", "", "an existing directory for stores, logs and failed histories")
	seconds := flag.Int("seconds", 0, "minimum duration; each fault is injected at least once")
	flag.Parse()
	if *binary == "" || *workdir == "" || flag.NArg() > 0 {
		flag.Usage()
		os.Exit(2)
	}
	log.ReplaceGlobals(zap.NewNop(), &log.ZapProperties{})
	c := &cluster{binary: *binary}
	w, err := run(c, *workdir, time.Duration(*seconds)*time.Second)
	if err = errors.Join(err, c.stop()); w != nil {
		err = errors.Join(err, judge(w, *workdir))
	}
	if err != nil {
		fmt.Println("FAIL", err)
		os.Exit(1)
	}
}

func run(c *cluster, workdir string, duration time.Duration) (*workload, error) {
	if err := c.start(workdir); err != nil {
		return nil, err
	}
	// Creates the Redis database.
	first := &redisClient{node: c.nodes[0]}
	created := until(func() error { _, err := first.send("SET first 1"); return err })
	if err := errors.Join(created, c.split(regionBounds)); err != nil {
		return nil, err
	}
	tikv, err := txnkv.NewClient(c.addresses)
	if err != nil {
		return nil, err
	}
	w := startWorkload(c, tikvClient{tikv})
	for i := 0; err == nil && (i < len(faults) || time.Since(w.began) < duration); i++ {
		err = afflict(c, w, faults[i%len(faults)])
	}
	return w, errors.Join(err, w.finish(tikvClient{tikv}))
}

// afflict injects a fault into a node that leads two of the four regions, and waits until the clients have recovered.
func afflict(c *cluster, w *workload, fault fault) error {
	victim := c.nodes[rand.N(nodeCount)]
	if err := c.spreadLeaders(victim); err != nil {
		return err
	}
	fmt.Printf("%6.1f s  store %d: %s\n", time.Since(w.began).Seconds(), victim.id, fault.name)
	if err := fault.inject(c, victim, w); err != nil {
		return err
	}
	return w.awaitSuccesses(200, 2)
}

func judge(w *workload, workdir string) (err error) {
	fmt.Println("operations (ok/failed/unknown):")
	for p, protocol := range protocols {
		fmt.Printf("  %-9s", protocol)
		for k, count := range w.counts[p] {
			fmt.Printf("  %s %d/%d/%d", kindNames[k], count[model.OK], count[model.Failed], count[model.Unknown])
		}
		fmt.Println()
	}
	results := map[porcupine.CheckResult]int{}
	for _, g := range slices.Sorted(maps.Keys(w.histories)) {
		result := model.Check(w.histories[g], patience)
		if results[result]++; result != porcupine.Ok && results[result] <= savedMax {
			path := filepath.Join(workdir, fmt.Sprint("group-", g))
			err = errors.Join(err, fmt.Errorf("%s: see %s.txt and .html", result, path), save(w.histories[g], path))
		}
	}
	fmt.Printf("histories: %d linearizable, %d not linearizable, %d undecided\n",
		results[porcupine.Ok], results[porcupine.Illegal], results[porcupine.Unknown])
	return err
}

func save(history []model.Operation, path string) error {
	slices.SortFunc(history, func(a, b model.Operation) int { return cmp.Compare(a.Call, b.Call) })
	var text []byte
	for _, o := range history {
		text = fmt.Appendf(text, "%.6f %.6f client %d %v\n", o.Call.Seconds(), o.Return.Seconds(), o.Client, o)
	}
	return errors.Join(os.WriteFile(path+".txt", text, 0o644), model.Draw(history, patience, path+".html"))
}

// until repeats attempt until it succeeds, or returns its last error.
func until(attempt func() error) error {
	for began := time.Now(); ; time.Sleep(pollInterval) {
		if err := attempt(); err == nil || time.Since(began) > patience {
			return err
		}
	}
}
