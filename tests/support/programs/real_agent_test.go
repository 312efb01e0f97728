// Tests of examples/tickets_go/agent.go against a real leader, whose document they replace.
//
// tests/integration/test_tickets_example.py copies this file beside agent.go and agent_test.go, and sets the variables
// LEADER, TOKEN and ROUNDS. Each round has its number as its seed: select one with -run 'SerialOrder/^7$'.
// FIRST_SEED, which is optional, is the number of the first round.
package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"math"
	"math/rand/v2"
	"net/http"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
)

// realScene is an Agent that talks to the real leader. The rival stands for another process in the same pod.
type realScene struct {
	scene
	rival *Agent
	*interceptor
}

// interceptor lets a test act before each request to the path below which the scene's Agent finds the leader.
type interceptor struct {
	before func(*http.Request) (replacement *http.Response)
}

const interceptedPath = "/intercepted"

func (i *interceptor) RoundTrip(request *http.Request) (*http.Response, error) {
	if path, isIntercepted := strings.CutPrefix(request.URL.Path, interceptedPath); isIntercepted {
		if replacement := i.before(request); replacement != nil {
			return replacement, nil
		}
		request = request.Clone(request.Context())
		request.URL.Path = path
	}
	return http.DefaultTransport.RoundTrip(request)
}

func newRealScene(t *testing.T, document model) realScene {
	s := realScene{
		scene{T: t, Agent: NewAgent(os.Getenv("LEADER")+interceptedPath, os.Getenv("TOKEN"))},
		NewAgent(os.Getenv("LEADER"), os.Getenv("TOKEN")),
		&interceptor{func(*http.Request) *http.Response { return nil }},
	}
	s.startWithin, s.shedAfter, s.collectFor = callTimeout, callTimeout, callTimeout
	http.DefaultClient.Transport = s.interceptor
	var entries []string
	for _, key := range document.order {
		name, _ := json.Marshal(key)
		entries = append(entries, fmt.Sprintf("%s: %d", name, document.values[key]))
	}
	text := json.RawMessage("{" + strings.Join(entries, ",") + "}")
	if _, _, err := s.rival.send(context.Background(), http.MethodPut, "/v1/data", text); err != nil {
		t.Fatal(err)
	}
	return s
}

// stored returns the agent's document, without using Get or Keys.
func (s realScene) stored() model {
	var text json.RawMessage
	if err := s.rival.readJSON(context.Background(), "/v1/data", &text); err != nil {
		s.Fatal(err)
	}
	document := newModel()
	decoder := json.NewDecoder(strings.NewReader(string(text)))
	for _, _ = decoder.Token(); decoder.More(); {
		key, _ := decoder.Token()
		value, _ := decoder.Token()
		document.Put(key.(string), int(value.(float64)))
	}
	return document
}

// runsBesideWrite returns how often the function runs if the rival puts the key just before its first transaction.
func (s realScene) runsBesideWrite(key string, decide func(*Tx)) (runs int) {
	s.before = func(request *http.Request) *http.Response {
		if request.Method == http.MethodPost && runs == 1 {
			s.wantOutcomes([]error{transact(context.Background(), s.rival, add(key, 1))}, nil)
		}
		return nil
	}
	s.wantOutcomes(s.together(func(tx *Tx) error { runs++; decide(tx); return nil }), nil)
	return runs
}

// store is what a Tx and the model have in common.
type store interface {
	Get(key string) (value int, exists bool)
	Keys(prefix string, limit int) []string
	Put(key string, value any)
	Delete(key string)
}

type txStore struct{ *Tx }

func (s txStore) Get(key string) (value int, exists bool) {
	return Get[int](s.Tx, key)
}

// model is a plain map of numbers that remembers the order in which its keys were created.
type model struct {
	values map[string]int
	order  []string
}

func newModel(keys ...string) model {
	m := model{values: map[string]int{}}
	for i, key := range keys {
		m.Put(key, i)
	}
	return m
}

func numbered(prefix string, count int) (keys []string) {
	for i := range count {
		keys = append(keys, fmt.Sprint(prefix, i))
	}
	return keys
}

func (m *model) Get(key string) (value int, exists bool) {
	value, exists = m.values[key]
	return value, exists
}

func (m *model) Keys(prefix string, limit int) (keys []string) {
	for _, key := range m.order {
		if strings.HasPrefix(key, prefix) && len(keys) < limit {
			keys = append(keys, key)
		}
	}
	return keys
}

func (m *model) Put(key string, value any) {
	if _, exists := m.values[key]; !exists {
		m.order = append(m.order, key)
	}
	m.values[key] = value.(int)
}

func (m *model) Delete(key string) {
	delete(m.values, key)
	m.order = slices.DeleteFunc(m.order, func(each string) bool { return each == key })
}

var (
	randomKeys     = []string{"a/1", "a/2", "a/3", "a/b/1", "a/b/2", "é +/1", "é +/2", "é +/3", "n"}
	randomPrefixes = []string{"a/", "a/", "a/b/", "é +/", "é +/", "n", ""}
	errRefused     = errors.New("refused")
)

func pick[T any](random *rand.Rand, choices []T) T {
	return choices[random.IntN(len(choices))]
}

// randomCall is a random function, with the result that Transact has confirmed for it.
type randomCall struct {
	seed    uint64
	seen    string
	outcome error
}

// runOn performs the function's steps, which depend on the seed and on what it reads. It returns all that it has seen.
func (c *randomCall) runOn(data store) (seen string, err error) {
	random := rand.New(rand.NewPCG(c.seed, 0))
	sum := 0
	get := func(key string) {
		value, exists := data.Get(key)
		seen += fmt.Sprintf("Get(%s) = %d %t; ", key, value, exists)
		sum += value
	}
	for range 1 + random.IntN(6) {
		switch key := pick(random, randomKeys); random.IntN(9) {
		case 0, 1:
			get(key)
		case 2, 3, 4:
			value := (sum + random.IntN(1000)) % 1000
			data.Put(key, value)
			seen += fmt.Sprintf("Put(%s, %d); ", key, value)
		case 5:
			data.Delete(key)
			seen += fmt.Sprintf("Delete(%s); ", key)
		default:
			prefix, limit := pick(random, randomPrefixes), pick(random, []int{1, 2, 3, math.MaxInt})
			keys := data.Keys(prefix, limit)
			seen += fmt.Sprintf("Keys(%s, %d) = %q; ", prefix, limit, keys)
			sum += len(keys)
			if use := random.IntN(3); use == 0 && len(keys) > 0 {
				get(keys[len(keys)-1])
			} else if use == 1 && len(keys) > 0 {
				data.Delete(keys[0])
				seen += fmt.Sprintf("Delete(%s); ", keys[0])
			}
		}
	}
	if (sum+random.IntN(5))%5 == 0 {
		return seen, errRefused
	}
	return seen, nil
}

func (c *randomCall) decide(tx *Tx) (err error) {
	c.seen, err = c.runOn(txStore{tx})
	return err
}

// hasSerialOrder reports whether some order of the calls gives each its result, and leads from start to end.
func hasSerialOrder(start model, calls []*randomCall, end model) bool {
	if len(calls) == 0 {
		return maps.Equal(start.values, end.values) && slices.Equal(start.order, end.order)
	}
	for i, c := range calls {
		next := model{maps.Clone(start.values), slices.Clone(start.order)}
		seen, err := c.runOn(&next)
		if err != nil {
			next = start
		}
		if seen == c.seen && err == c.outcome && hasSerialOrder(next, slices.Concat(calls[:i], calls[i+1:]), end) {
			return true
		}
	}
	return false
}

func TestRandomFunctionsHaveASerialOrder(t *testing.T) {
	rounds, err := strconv.Atoi(os.Getenv("ROUNDS"))
	if err != nil {
		t.Fatal(err)
	}
	first, _ := strconv.Atoi(os.Getenv("FIRST_SEED"))
	for seed := first; seed < first+rounds; seed++ {
		t.Run(fmt.Sprint(seed), func(t *testing.T) { playRound(t, uint64(seed)) })
	}
}

// playRound combines five calls, while the rival makes three. Each of those starts before a random request of the
// combined calls, or at the end. In three rounds of four, that request waits for it, so the round is reproducible.
func playRound(t *testing.T, seed uint64) {
	random := rand.New(rand.NewPCG(seed, 1))
	start := newModel()
	for range 8 {
		start.Put(pick(random, randomKeys), random.IntN(1000))
	}
	var calls []*randomCall
	for range 8 {
		calls = append(calls, &randomCall{seed: random.Uint64()})
	}
	combined, rivals := calls[:5], calls[5:]

	s := newRealScene(t, start)
	var running sync.WaitGroup
	startRival := func() {
		c := rivals[0]
		rivals = rivals[1:]
		running.Go(func() {
			c.outcome = transact(context.Background(), s.rival, c.decide)
		})
	}
	s.before = func(*http.Request) *http.Response {
		if len(rivals) > 0 && random.IntN(5) == 0 {
			startRival()
			if seed%4 != 3 {
				running.Wait()
			}
		}
		return nil
	}
	for i, outcome := range s.together(times(len(combined), func(i int) function { return combined[i].decide })...) {
		combined[i].outcome = outcome
	}
	for len(rivals) > 0 {
		startRival()
		running.Wait()
	}
	running.Wait()

	if end := s.stored(); !hasSerialOrder(start, calls, end) {
		t.Errorf("no serial order leads from %v to %v", start, end)
		for _, c := range calls {
			t.Logf("%sreturned %v", c.seen, c.outcome)
		}
	}
}

func TestListingConflictsOnlyWithAWriteUnderItsPrefix(t *testing.T) {
	for _, prefix := range []string{"jobs/", "a b+%41&#?", "\"\\<\n\x7f", "é\u2028\uffff", "😀\U0010ffff"} {
		s := newRealScene(t, newModel())
		var keys []string
		list := func(tx *Tx) { tx.Keys("first/", 1); keys = tx.Keys(prefix, 9) }
		if runs := s.runsBesideWrite("other", list); runs != 1 {
			t.Errorf("%q: the function ran %d times beside a write to another key", prefix, runs)
		}
		if runs := s.runsBesideWrite(prefix+"1", list); runs != 2 || !slices.Equal(keys, []string{prefix + "1"}) {
			t.Errorf("%q: the function ran %d times, and listed %q", prefix, runs, keys)
		}
	}
}

func TestFullListingConflictsOnlyWithAWriteToItsKeysIfTheirConditionsFit(t *testing.T) {
	for _, test := range []struct {
		limit, otherReads int
		written           string
		wantedRuns        int
	}{
		{2, 0, "jobs/new", 1}, {2, 0, "jobs/2", 1}, {2, 0, "jobs/1", 2},
		{64, 0, "jobs/new", 1}, {64, 0, "jobs/63", 2}, {64, 1, "jobs/63", 2}, {64, 1, "other", 1},
		{65, 0, "jobs/64", 2},
	} {
		s := newRealScene(t, newModel(numbered("jobs/", 70)...))
		if runs := s.runsBesideWrite(test.written, func(tx *Tx) {
			tx.Keys("jobs/", test.limit)
			for _, key := range numbered("missing/", test.otherReads) {
				has(tx, key)
			}
		}); runs != test.wantedRuns {
			t.Errorf("%+v: the function ran %d times", test, runs)
		}
	}
}

func TestFullListingWithTheEmptyKeyIsConfirmed(t *testing.T) {
	s := newRealScene(t, newModel("", "a"))
	s.wantOutcomes([]error{transact(context.Background(), s.rival, add("a", 1))}, nil)
	s.wantOutcomes(s.together(func(tx *Tx) error { tx.Keys("", 1); return nil }), nil)
}

func TestCallsOfATransactionShareTheirListing(t *testing.T) {
	for _, stored := range []int{0, 3} {
		s := newRealScene(t, newModel(numbered("jobs/", stored)...))
		listings := 0
		s.before = func(request *http.Request) *http.Response {
			if request.URL.Query().Has("prefix") {
				listings++
			}
			return nil
		}
		s.wantOutcomes(s.together(times(10, func(i int) function {
			return func(tx *Tx) error {
				keys := tx.Keys("jobs/", 3)
				if len(keys) < 3 {
					tx.Put(fmt.Sprint("jobs/", i), i)
				}
				clear(keys) // the other calls must not see this
				return nil
			}
		})...), nil)
		if jobs := s.stored().order; listings != 1 || !slices.Equal(jobs, numbered("jobs/", 3)) {
			t.Errorf("%d listings have admitted %q", listings, jobs)
		}
	}
}

func TestPrefixesThatExceedTheHeaderAreStillProtected(t *testing.T) {
	s := newRealScene(t, newModel())
	long := strings.Repeat("é", 250)
	if runs := s.runsBesideWrite(long+"3", func(tx *Tx) {
		for i := range 4 {
			tx.Keys(fmt.Sprint(long, i), 1)
		}
	}); runs != 2 {
		t.Errorf("the function ran %d times", runs)
	}
}

func TestListedKeysNeedNeitherRequestsNorConditions(t *testing.T) {
	var keys []string
	for i := range 200 {
		keys = append(keys, fmt.Sprint(199-i))
	}
	s := newRealScene(t, newModel(keys...))
	s.wantOutcomes(s.together(func(tx *Tx) error { tx.Put("7", nil); return nil }), nil)
	requests := 0
	s.before = func(*http.Request) *http.Response { requests++; return nil }
	var found []string
	s.wantOutcomes(s.together(func(tx *Tx) error {
		found = slices.DeleteFunc(tx.Keys("", 1000), func(key string) bool { return !has(tx, key) })
		return nil
	}), nil)
	if requests != 2 || !slices.Equal(found, keys) {
		t.Errorf("%d requests have found %q", requests, found)
	}
}

func TestListingsCountAsOneRead(t *testing.T) {
	for reads, want := range map[int]error{maxItems - 1: nil, maxItems: ErrInvalid} {
		s := newRealScene(t, newModel())
		s.wantOutcomes(s.together(func(tx *Tx) error {
			for i := range reads {
				has(tx, fmt.Sprint(i))
			}
			tx.Keys("a/", 1)
			tx.Keys("b/", 1)
			return nil
		}), want)
	}
}

// The leader rejects a listing behind an unapplied patch, even if that patch then leaves the revision as it is.
func TestListingIsRepeatedAfterTheSameConflict(t *testing.T) {
	s := newRealScene(t, newModel())
	conflicts := 0
	s.before = func(request *http.Request) *http.Response {
		if request.Method != http.MethodPost || conflicts == 3 {
			return nil
		}
		conflicts++
		return &http.Response{StatusCode: 412, Body: io.NopCloser(strings.NewReader(`{"condition": 1, "found": 9}`))}
	}
	s.wantOutcomes(s.together(func(tx *Tx) error { has(tx, "n"); tx.Keys("a/", 1); return nil }), nil)
}
