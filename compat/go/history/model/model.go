// Package model decides whether a history of transactions on a small group of keys is linearizable.
//
// The state is the whole group, so the order across keys is checked too. Writes are unconditional, and no value is
// written twice.
package model

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/anishathalye/porcupine"
)

// Keys is the size of a group.
const Keys = 4

// Outcome is what a client has learnt about its operation.
type Outcome int

const (
	// OK means that it took effect between its call and its return.
	OK Outcome = iota
	// Failed means that it never takes effect.
	Failed
	// Unknown means that it takes effect as a whole at any time after its call, or never.
	Unknown
)

// Access is a read or a write of one key. The empty value stands for a missing key.
type Access struct {
	Key     int
	IsWrite bool
	Value   string
}

// Operation is one transaction. The values of its reads are valid only if its outcome is OK.
type Operation struct {
	Client       int
	Via          string
	Accesses     []Access
	Outcome      Outcome
	Call, Return time.Duration
}

func (o Operation) String() string {
	words := []string{o.Via, [...]string{"ok", "failed", "unknown"}[o.Outcome]}
	for _, access := range o.Accesses {
		verb := "r"
		if access.IsWrite {
			verb = "w"
		}
		words = append(words, fmt.Sprintf("%s(%c)=%s", verb, 'a'+access.Key, access.Value))
	}
	return strings.Join(words, " ")
}

var group = porcupine.Model{
	Init: func() any { return [Keys]string{} },
	Step: func(state, input, _ any) (bool, any) {
		values, operation := state.([Keys]string), input.(Operation)
		for _, access := range operation.Accesses {
			if access.IsWrite {
				values[access.Key] = access.Value
			} else if operation.Outcome == OK && values[access.Key] != access.Value {
				return false, nil
			}
		}
		return true, values
	},
	DescribeOperation: func(input, _ any) string { return input.(Operation).String() },
}

// effective returns the operations that need a place in the order.
//
// An unknown one stays open until the history ends. If none of its values was read, it can always be placed last, so
// omitting it changes no verdict and keeps the search small. A failed one is omitted, so reading its value is illegal.
func effective(history []Operation) []porcupine.Operation {
	read, end := map[string]bool{}, time.Duration(0)
	for _, operation := range history {
		end = max(end, operation.Return+1)
		for _, access := range operation.Accesses {
			if operation.Outcome == OK && !access.IsWrite {
				read[access.Value] = true
			}
		}
	}
	wasRead := func(access Access) bool { return access.IsWrite && read[access.Value] }
	var kept []porcupine.Operation
	for _, operation := range history {
		if operation.Outcome == Unknown && slices.ContainsFunc(operation.Accesses, wasRead) {
			operation.Return = end
		} else if operation.Outcome != OK {
			continue
		}
		kept = append(kept, porcupine.Operation{
			ClientId: operation.Client, Input: operation, Call: int64(operation.Call), Return: int64(operation.Return),
		})
	}
	return kept
}

// Check judges the history of one group. The result is porcupine.Unknown after the timeout.
func Check(history []Operation, timeout time.Duration) porcupine.CheckResult {
	return porcupine.CheckOperationsTimeout(group, effective(history), timeout)
}

// Draw writes an HTML page that shows how far the history can be ordered.
func Draw(history []Operation, timeout time.Duration, path string) error {
	_, info := porcupine.CheckOperationsVerbose(group, effective(history), timeout)
	return porcupine.VisualizePath(group, info, path)
}
