package main

import (
	"bufio"
	"bytes"
	"encoding/binary"
	"errors"
	"net"
	"sync/atomic"
	"time"

	"google.golang.org/protobuf/encoding/protowire"
)

// anyone is the sender of a gRPC connection, which may come from a client or a node.
const anyone = 0

// link is the state of the connections from one store, or from anyone, to a store.
type link struct {
	isCut, isSlow atomic.Bool
	// The chunks that a fault has held up, which shows that it had an effect.
	affected atomic.Int64
}

const slowLinkDelay = 100 * time.Millisecond

// proxy is the advertised address of a node, which outlasts its processes.
type proxy struct {
	listener net.Listener
	from     [nodeCount + 1]link
}

// serve forwards each connection to one that dial opens.
func (p *proxy) serve(dial func() (net.Conn, error)) {
	for {
		caller, err := p.listener.Accept()
		if err != nil {
			return
		}
		go func() {
			defer caller.Close()
			node, err := dial()
			if err != nil {
				return
			}
			defer node.Close()
			requests := bufio.NewReader(caller)
			if store, err := sender(requests); err == nil {
				go p.from[store].carry(bufio.NewReader(node), caller)
				p.from[store].carry(requests, node)
			}
		}()
	}
}

// sender peeks at the store id in the hello of a Raft connection; see transport/src/grpc/wire.rs.
func sender(requests *bufio.Reader) (uint64, error) {
	const prefaceBytes, headBytes, storeIDField = 8, 12, 2
	head, err := requests.Peek(headBytes)
	if err != nil || head[0] != 0 {
		return anyone, err
	}
	opening, err := requests.Peek(headBytes + int(binary.BigEndian.Uint32(head[prefaceBytes:])))
	if err != nil {
		return 0, err
	}
	for hello := opening[headBytes:]; ; {
		field, _, length := protowire.ConsumeField(hello)
		if length < 0 {
			return 0, errors.New("the hello names no store")
		}
		if store, _ := protowire.ConsumeVarint(hello[1:]); field == storeIDField && store <= nodeCount {
			return store, nil
		}
		hello = hello[length:]
	}
}

// carry copies one direction of a connection. A cut link is silent, and delivers when it heals, as TCP does.
func (l *link) carry(from *bufio.Reader, to net.Conn) {
	type chunk struct {
		data []byte
		sent time.Time
	}
	chunks := make(chan chunk, 256)
	go func() {
		defer close(chunks)
		for buffer := make([]byte, 32<<10); ; {
			length, err := from.Read(buffer)
			if err != nil {
				return
			}
			chunks <- chunk{bytes.Clone(buffer[:length]), time.Now()}
		}
	}()
	defer to.Close()
	for chunk := range chunks {
		if l.isSlow.Load() || l.isCut.Load() {
			l.affected.Add(1)
			time.Sleep(slowLinkDelay - time.Since(chunk.sent))
		}
		for l.isCut.Load() {
			time.Sleep(pollInterval)
		}
		// After an error, the other direction ends and closes the source.
		_, _ = to.Write(chunk.data)
	}
}
