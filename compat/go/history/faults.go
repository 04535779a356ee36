package main

import (
	"errors"
	"syscall"
	"time"
)

// faultTime is long enough for leases and locks to expire, and for new leaders to serve.
const faultTime = 4 * time.Second

// A fault afflicts one node, and heals it before it returns.
type fault struct {
	name   string
	inject func(*cluster, *node, *workload) error
}

var faults = []fault{
	{"slow replication", slowReplication},
	{"kill -9", kill},
	{"partition from the other replicas", func(c *cluster, n *node, _ *workload) error {
		return cut(append(c.linksFrom(n), c.linksTo(n)...))
	}},
	{"pause", pause},
	{"partition of all inbound connections", func(c *cluster, n *node, _ *workload) error {
		return cut(append(c.linksTo(n), &n.proxy.from[anyone]))
	}},
}

func kill(_ *cluster, n *node, _ *workload) error {
	if err := n.kill(); err != nil {
		return err
	}
	time.Sleep(faultTime / 2)
	return n.start()
}

func pause(_ *cluster, n *node, _ *workload) error {
	if err := n.process.Process.Signal(syscall.SIGSTOP); err != nil {
		return err
	}
	time.Sleep(faultTime)
	return n.process.Process.Signal(syscall.SIGCONT)
}

// slowReplication lets whole transactions in other regions pass between the choice of a commit timestamp and the
// commit. It lasts for a number of operations, so that a slow machine tries as many interleavings as a fast one.
func slowReplication(c *cluster, n *node, w *workload) error {
	for _, link := range c.linksFrom(n) {
		link.isSlow.Store(true)
		defer link.isSlow.Store(false)
	}
	return w.awaitSuccesses(1500, 0)
}

func cut(links []*link) error {
	for _, link := range links {
		link.affected.Store(0)
		link.isCut.Store(true)
		defer link.isCut.Store(false)
	}
	time.Sleep(faultTime)
	for _, link := range links {
		if link.affected.Load() > 0 {
			return nil
		}
	}
	return errors.New("the partition stopped no traffic")
}

func (c *cluster) linksFrom(n *node) (links []*link) {
	for _, other := range c.nodes {
		links = append(links, &other.proxy.from[n.id])
	}
	return links
}

func (c *cluster) linksTo(n *node) (links []*link) {
	for _, other := range c.nodes {
		links = append(links, &n.proxy.from[other.id])
	}
	return links
}
