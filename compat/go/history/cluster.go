package main

import (
	"bufio"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"syscall"
)

const (
	nodeCount = 3
	freePort  = "127.0.0.1:0"
)

var announcement = regexp.MustCompile(`(redis|http|gRPC) (?:listening )?on (127\.0\.0\.1:\d+)`)

type node struct {
	id      int
	proxy   proxy
	command []string
	logPath string
	process *exec.Cmd
	// By protocol. Empty while the node is down, since another process may get its ports.
	addresses sync.Map
}

func (n *node) dial(protocol string) (net.Conn, error) {
	address, isUp := n.addresses.Load(protocol)
	if !isUp {
		return nil, fmt.Errorf("%w: store %d is down", errNotWritten, n.id)
	}
	return net.DialTimeout("tcp", address.(string), operationTimeout)
}

// start returns when the node is ready.
func (n *node) start() error {
	log, err := os.OpenFile(n.logPath, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o644)
	if err != nil {
		return err
	}
	defer log.Close()
	process := exec.Command(n.command[0], n.command[1:]...)
	process.Stderr, process.SysProcAttr = log, &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	output, err := process.StdoutPipe()
	if err != nil {
		return err
	}
	if err := process.Start(); err != nil {
		return err
	}
	n.process = process
	go func() {
		for lines := bufio.NewScanner(output); lines.Scan(); {
			if found := announcement.FindStringSubmatch(lines.Text()); found != nil {
				n.addresses.Store(found[1], found[2])
			}
		}
	}()
	return until(func() error {
		if _, isReady := n.addresses.Load("gRPC"); !isReady {
			return fmt.Errorf("store %d is not ready; see %s", n.id, n.logPath)
		}
		return nil
	})
}

// kill fails if the node had ended by itself.
func (n *node) kill() error {
	process := n.process
	if process == nil {
		return nil
	}
	n.process = nil
	n.addresses.Clear()
	_, _ = process.Process.Kill(), process.Wait()
	if process.ProcessState.Sys().(syscall.WaitStatus).Signal() != syscall.SIGKILL {
		return fmt.Errorf("store %d ended by itself (%v); see %s", n.id, process.ProcessState, n.logPath)
	}
	return nil
}

type cluster struct {
	binary    string
	nodes     []*node
	addresses []string
}

// start returns when all nodes have replicas of the first region and of placement.
func (c *cluster) start(workdir string) error {
	for id := 1; id <= nodeCount; id++ {
		listener, err := net.Listen("tcp", freePort)
		if err != nil {
			return err
		}
		directory := filepath.Join(workdir, fmt.Sprint("store-", id))
		n := &node{id: id, proxy: proxy{listener: listener}, logPath: directory + ".log", command: []string{
			c.binary, "serve", "--workdir", directory, "--store-id", fmt.Sprint(id), "--status-addr", "off",
			"--addr", freePort, "--redis", freePort, "--http", freePort, "--advertise-addr", listener.Addr().String(),
			"--min-free-percent", "0", "--region-min-mib", "0",
		}}
		if id > 1 {
			n.command = append(n.command, "--join", c.addresses[0])
		}
		c.nodes, c.addresses = append(c.nodes, n), append(c.addresses, listener.Addr().String())
		go n.proxy.serve(func() (net.Conn, error) { return n.dial("gRPC") })
		if err := n.start(); err != nil {
			return err
		}
	}
	return until(func() error {
		var status struct{ Operators []any }
		regions, err := c.regions()
		if err := errors.Join(err, c.run(&status, "cluster status")); err != nil {
			return err
		}
		if len(regions) == 0 || len(regions[0].Peers) < nodeCount || len(status.Operators) > 0 {
			return errors.New("replicas are missing")
		}
		return c.run(new(any), "cluster set balance-paused true")
	})
}

func (c *cluster) stop() (err error) {
	for _, n := range c.nodes {
		err = errors.Join(err, n.kill())
	}
	return err
}

// run runs a command of nokv, and decodes its output into result.
func (c *cluster) run(result any, format string, values ...any) error {
	line := fmt.Sprintf(format, values...)
	var said strings.Builder
	command := exec.Command(c.binary, strings.Fields(line+" --json --addr "+strings.Join(c.addresses, ","))...)
	command.Stderr = &said
	output, err := command.Output()
	if err != nil {
		return fmt.Errorf("nokv %s: %w: %s%s", line, err, output, &said)
	}
	return json.Unmarshal(output, result)
}

type region struct {
	ID     uint64
	Leader int `json:"leader_store_id"`
	Peers  []any
}

func (c *cluster) regions() (regions []region, err error) {
	err = c.run(&regions, "regions")
	return regions, err
}

// split divides the only region at the keys.
func (c *cluster) split(keys [][]byte) error {
	var words string
	for _, key := range keys {
		words += fmt.Sprintf(" hex:%x", key)
	}
	return until(func() error {
		regions, err := c.regions()
		if err != nil || len(regions) > len(keys) {
			return err
		}
		return errors.Join(errors.New("regions are missing"), c.run(new(any), "region split 1%s", words))
	})
}

// spreadLeaders gives neighbouring regions leaders on different nodes, and the first region one on first.
func (c *cluster) spreadLeaders(first *node) error {
	return until(func() error {
		regions, err := c.regions()
		for i, region := range regions {
			if store := (first.id-1+i)%nodeCount + 1; store != region.Leader {
				err = errors.Join(err, c.run(new(any), "region transfer-leader %d %d", region.ID, store))
			}
		}
		return err
	})
}
