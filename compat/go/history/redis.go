package main

import (
	"bufio"
	"errors"
	"fmt"
	"net"
	"strconv"
	"strings"
	"time"

	"nokv/compat/go/history/model"
)

// redisClient never resends a command, unlike the usual libraries.
type redisClient struct {
	node       *node
	connection net.Conn
	replies    *bufio.Reader
}

func (c *redisClient) run(g group, kind kind, accesses []model.Access) (string, error) {
	commands := []string{[...]string{get: "GET", put: "SET", getMany: "MGET", putMany: "MSET", txn: "MULTI"}[kind]}
	for _, access := range accesses {
		arguments := " " + g.name(access.Key) + " " + access.Value
		switch {
		case kind != txn:
			commands[0] += arguments
		case access.IsWrite:
			commands = append(commands, "SET"+arguments)
		default:
			commands = append(commands, "GET"+arguments)
		}
	}
	if kind == txn {
		commands = append(commands, "EXEC")
	}
	values, err := c.send(commands...)
	if err == nil && kind != putMany {
		err = fillReads(accesses, values)
	}
	return fmt.Sprint("store ", c.node.id), err
}

// send returns the reply to the last command.
func (c *redisClient) send(commands ...string) (values []string, err error) {
	if c.connection == nil {
		if c.connection, err = c.node.dial("redis"); err != nil {
			return nil, errors.Join(errNotWritten, err)
		}
		c.replies = bufio.NewReader(c.connection)
	}
	_ = c.connection.SetDeadline(time.Now().Add(operationTimeout))
	_, err = fmt.Fprint(c.connection, strings.Join(commands, "\r\n"), "\r\n")
	for i := 0; i < len(commands) && err == nil; i++ {
		values, err = c.read()
	}
	if err != nil {
		_ = c.connection.Close()
		c.connection = nil
	}
	return values, err
}

// read flattens one reply. No value contains a line break.
func (c *redisClient) read() (values []string, err error) {
	line, err := c.replies.ReadString('\n')
	line = strings.TrimSpace(line)
	switch {
	case err != nil:
		return nil, err
	case line == "+OK", line == "+QUEUED", line == "$-1":
		return []string{""}, nil
	case strings.HasPrefix(line, "$"):
		line, err = c.replies.ReadString('\n')
		return []string{strings.TrimSpace(line)}, err
	case strings.HasPrefix(line, "*"):
		for count, _ := strconv.Atoi(line[1:]); count > 0 && err == nil; count-- {
			var element []string
			element, err = c.read()
			values = append(values, element...)
		}
		return values, err
	case strings.HasPrefix(line, "-TRYAGAIN"):
		return nil, fmt.Errorf("%w: %s", errNotWritten, line)
	case strings.HasPrefix(line, "-UNDETERMINED"):
		return nil, errors.New(line)
	}
	return nil, fmt.Errorf("%w: %s", errUnexpected, line)
}
