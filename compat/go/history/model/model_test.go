package model

import (
	"testing"
	"time"

	"github.com/anishathalye/porcupine"
)

const a, b = 0, 1

func r(key int, value string) Access { return Access{key, false, value} }
func w(key int, value string) Access { return Access{key, true, value} }

func op(call, end time.Duration, outcome Outcome, accesses ...Access) Operation {
	return Operation{Call: call, Return: end, Outcome: outcome, Accesses: accesses}
}

func expect(t *testing.T, right porcupine.CheckResult, histories map[string][]Operation) {
	for name, history := range histories {
		if got := Check(history, time.Minute); got != right {
			t.Errorf("%s: %s instead of %s", name, got, right)
		}
	}
}

func TestLegalHistories(t *testing.T) {
	expect(t, porcupine.Ok, map[string][]Operation{
		"one wins":       {op(0, 9, OK, w(a, "1"), r(b, "2")), op(1, 2, OK, w(b, "2")), op(3, 4, OK, r(a, ""))},
		"unknown, never": {op(0, 1, Unknown, w(a, "1")), op(2, 3, OK, r(a, ""))},
		"unknown, late":  {op(0, 1, Unknown, w(a, "1")), op(2, 3, OK, r(a, "")), op(4, 5, OK, r(a, "1"))},
		"unknown reads":  {op(0, 1, OK, w(b, "2")), op(2, 3, Unknown, w(a, "1"), r(b, "")), op(4, 5, OK, r(a, "1"))},
	})
}

func TestIllegalHistories(t *testing.T) {
	expect(t, porcupine.Illegal, map[string][]Operation{
		"both win":        {op(0, 9, OK, w(a, "1"), r(b, "")), op(1, 2, OK, w(b, "2")), op(3, 4, OK, r(a, ""))},
		"lost":            {op(0, 1, OK, w(a, "1")), op(2, 3, OK, r(a, ""))},
		"failed, visible": {op(0, 1, Failed, w(a, "1")), op(2, 3, OK, r(a, "1"))},
		"unknown, torn":   {op(0, 1, Unknown, w(a, "1"), w(b, "2")), op(2, 3, OK, r(a, "1"), r(b, ""))},
		"unknown, undone": {op(0, 1, Unknown, w(a, "1")), op(2, 3, OK, r(a, "1")), op(4, 5, OK, r(a, ""))},
		"unknown, early":  {op(0, 1, OK, r(a, "1")), op(2, 3, Unknown, w(a, "1"))},
		"two orders": {
			op(0, 9, OK, w(a, "1")), op(1, 2, OK, w(b, "2")), op(3, 4, OK, r(a, "")),
			op(0, 9, OK, r(a, "1"), r(b, "")),
		},
	})
}
