package main

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"

	"nokv/compat/go/history/model"
)

type httpClient struct {
	node   *node
	client http.Client
}

func newHTTPClient(n *node) *httpClient {
	dial := func(context.Context, string, string) (net.Conn, error) { return n.dial("http") }
	return &httpClient{n, http.Client{Timeout: operationTimeout, Transport: &http.Transport{DialContext: dial}}}
}

// httpReply has the fields of all responses, errors included.
type httpReply struct {
	Value, Type, Written string
	Items, Results       []struct{ Value string }
}

func (c *httpClient) run(g group, kind kind, accesses []model.Access) (string, error) {
	reply, err := c.send(httpRequest(g, kind, accesses))
	var values []string
	if len(accesses) == 1 {
		values = append(values, reply.Value)
	}
	for _, item := range append(reply.Items, reply.Results...) {
		values = append(values, item.Value)
	}
	if err == nil {
		err = fillReads(accesses, values)
	}
	return fmt.Sprint("store ", c.node.id), err
}

func httpRequest(g group, kind kind, accesses []model.Access) (method, path, body string) {
	first := g.name(accesses[0].Key)
	switch kind {
	case get:
		return "GET", "/kv/" + first, ""
	case put:
		return "PUT", "/kv/" + first, accesses[0].Value
	case getMany:
		return "POST", "/get", fmt.Sprintf(`{"keys":[%q,%q]}`, first, g.name(accesses[1].Key))
	}
	var steps []string
	for _, access := range accesses {
		if access.IsWrite {
			steps = append(steps, fmt.Sprintf(`{"put":{"key":%q,"value":%q}}`, g.name(access.Key), access.Value))
		} else {
			steps = append(steps, fmt.Sprintf(`{"get":{"key":%q}}`, g.name(access.Key)))
		}
	}
	return "POST", "/txn", `{"then":[` + strings.Join(steps, ",") + `]}`
}

func (c *httpClient) send(method, path, body string) (reply httpReply, err error) {
	// The transport dials the node, whatever the host.
	request, err := http.NewRequest(method, "http://127.0.0.1"+path, strings.NewReader(body))
	if err != nil {
		return reply, err
	}
	request.Header.Set("Accept", "application/json")
	if method == "POST" {
		request.Header.Set("Content-Type", "application/json")
	}
	response, err := c.client.Do(request)
	if err != nil {
		return reply, err
	}
	defer response.Body.Close()
	text, err := io.ReadAll(response.Body)
	switch status := response.StatusCode; {
	case err != nil, status == http.StatusNoContent:
		return reply, err
	case json.Unmarshal(text, &reply) != nil:
	case status == http.StatusOK, method == "GET" && reply.Type == "not_found":
		return reply, nil
	case status == http.StatusServiceUnavailable && reply.Written == "no":
		return reply, fmt.Errorf("%w: %s", errNotWritten, text)
	case status == http.StatusGatewayTimeout:
		return reply, fmt.Errorf("%s", text)
	}
	return reply, fmt.Errorf("%w: %s: %s", errUnexpected, response.Status, text)
}
