// This file keeps a service's state in raftq. Copy it unchanged, and call Transact.
//
// The rule is to read keys, decide, and write on the condition that every key that was read is unchanged. The comments
// name the steps of docs/data.md#other-languages. Instead of the lock of step 2, a queue gives the calls their turns:
//
//   - The waiting calls run one after another, each on top of the writes of those before it, and share a transaction.
//   - A function runs in its caller's goroutine, on its own copy of the transaction. If it does not return, the copy
//     is dropped, and the others never see its writes.
//   - If the agent rejects a transaction, half as many calls try again, so a call that causes the rejection ends up
//     alone. After a success, the number doubles again.

package main

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"
)

const (
	callTimeout    = 10 * time.Second // an agent can wait 5 seconds for a leader before it responds
	queueLength    = 256
	maxItems       = 64        // the most conditions, operations and calls in one transaction
	maxSharedBytes = 256 << 10 // a larger call gets its own transaction
)

var (
	// ErrNotLeader means that this pod is a follower.
	ErrNotLeader = errors.New("this pod is not the leader")
	// ErrOverloaded means that the call could not start in time, and has changed nothing.
	ErrOverloaded = errors.New("too many calls are waiting")
	// ErrInvalid means that a key or a value is invalid, or that the call is too large. No retry helps.
	ErrInvalid = errors.New("the call is invalid or too large")
)

// Agent is the raftq agent in this pod. Create one for the process.
type Agent struct {
	address     string
	token       string
	queue       chan *call
	startWithin time.Duration // a call that started later could run out of time, and waste its turn
	shedAfter   time.Duration // the shorter limit in an overload, so that clients get a result before they give up
	collectFor  time.Duration // after this time, no further call joins a transaction

	// Only the goroutine of serve uses these fields.
	waiting []*call // the calls that have left the queue
	term    int64   // the term in which this pod leads, or 0 if the agent must be asked
}

// call connects one caller of Transact with the goroutine of serve.
type call struct {
	ctx      context.Context // ends when the caller gives up or panics
	queuedAt time.Time
	turn     chan *Tx
	outcome  chan error
	conflict string // describes the latest conflict that the call had alone
}

// NewAgent returns the agent at address. The token may be empty.
func NewAgent(address, token string) *Agent {
	token, _, _ = strings.Cut(token, "\n") // step 1: the Secret has two lines during a rotation
	a := &Agent{
		address:     strings.TrimRight(address, "/"),
		token:       strings.TrimSpace(token),
		queue:       make(chan *call, queueLength),
		startWithin: callTimeout / 2,
		shedAfter:   time.Second,
		collectFor:  50 * time.Millisecond,
	}
	go a.serve()
	return a
}

// Transact runs decide, and stores its writes if this pod leads and every key that it has read is unchanged.
//
// decide can run several times, so it must have no side effects, and must set its results anew in each run. The other
// calls wait for it, so it must be quick, and must not call Transact. It can read 64 keys and make 64 writes.
//
// If decide returns an error, nothing is written, and Transact returns that error once the reads are confirmed. After
// an error that is neither decide's nor one of the three above, the writes may still take effect.
func (a *Agent) Transact(ctx context.Context, decide func(*Tx) error) error {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	c := &call{ctx: ctx, queuedAt: time.Now(), turn: make(chan *Tx), outcome: make(chan error, 1)}
	select {
	case a.queue <- c:
	default:
		return ErrOverloaded
	}

	tooLate := time.NewTimer(a.startWithin)
	defer tooLate.Stop()
	var refusal error
	for notStarted := tooLate.C; ; notStarted = nil {
		select {
		case tx := <-c.turn:
			refusal = decide(tx)
			tx.returned <- refusal
		case err := <-c.outcome:
			return cmp.Or(err, refusal)
		case <-notStarted:
			return ErrOverloaded
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// serve sends one transaction after another, for as long as the process runs.
func (a *Agent) serve() {
	for maxCalls := maxItems; ; {
		if !a.hasWaiting() {
			a.waiting = append(a.waiting, <-a.queue)
		}
		if err := a.learnTerm(); err != nil {
			finish(a.waiting, err)
			a.waiting = nil
			continue
		}
		calls, shared := a.collect(maxCalls)
		if len(calls) == 0 {
			continue
		}
		if a.commit(calls, shared) {
			maxCalls = min(2*maxCalls, maxItems)
		} else {
			maxCalls = max(len(calls)/2, 1)
		}
	}
}

// hasWaiting takes up to a transaction's worth of calls from the queue, and reports whether any call waits.
func (a *Agent) hasWaiting() bool {
	for len(a.waiting) < maxItems && len(a.queue) > 0 {
		a.waiting = append(a.waiting, <-a.queue)
	}
	return len(a.waiting) > 0
}

// learnTerm is step 3. It is safe to remember the term, because the agent checks it in every transaction.
func (a *Agent) learnTerm() error {
	if a.term != 0 {
		return nil
	}
	var leader struct {
		IsMe bool  `json:"is_me"`
		Term int64 `json:"term"`
	}
	if err := a.Fetch(context.Background(), "/v1/leader", &leader); err != nil {
		return err
	}
	if !leader.IsMe {
		return ErrNotLeader
	}
	a.term = leader.Term
	return nil
}

// collect is step 4. It runs waiting calls until a transaction is full, and returns them with their reads and writes.
func (a *Agent) collect(maxCalls int) (calls []*call, shared accesses) {
	deadline := time.Now().Add(a.collectFor)
	for len(calls) < maxCalls && a.hasWaiting() && (len(calls) == 0 || time.Now().Before(deadline)) {
		c := a.waiting[0]
		extended, err := a.run(c, shared)
		if err == nil && len(calls) > 0 && !extended.canBeShared() {
			break // the call runs again, as the first of the next transaction
		}
		a.waiting = a.waiting[1:]
		if err != nil {
			c.outcome <- err
			continue
		}
		calls = append(calls, c)
		shared = extended
	}
	return calls, shared
}

// run lets the caller run its function on top of the earlier accesses, and returns the accesses of both.
func (a *Agent) run(c *call, earlier accesses) (accesses, error) {
	if err := c.ctx.Err(); err != nil {
		return accesses{}, err
	}
	if isOverloaded := len(a.waiting) >= maxItems; isOverloaded && time.Since(c.queuedAt) > a.shedAfter {
		return accesses{}, ErrOverloaded
	}
	tx := &Tx{ctx: c.ctx, agent: a, returned: make(chan error, 1)}
	tx.reads = slices.Clone(earlier.reads)
	tx.writes = slices.Clone(earlier.writes)
	select {
	case c.turn <- tx:
	case <-c.ctx.Done():
		return accesses{}, c.ctx.Err()
	}
	select {
	case refusal := <-tx.returned:
		if refusal != nil { // its reads remain, because the refusal relies on them
			tx.writes = earlier.writes
		}
		return tx.accesses, cmp.Or(tx.err, c.ctx.Err())
	case <-c.ctx.Done():
		return accesses{}, c.ctx.Err()
	}
}

// commit is steps 5 and 6. It finishes the calls or lets them wait again, and reports whether they have succeeded.
func (a *Agent) commit(calls []*call, shared accesses) bool {
	// Even a transaction without operations is sent, because it confirms the reads. A nil list would be sent as null.
	conditions := append([]read{}, shared.reads...)
	operations := append([]write{}, shared.writes...)
	transaction := map[string]any{"term": a.term, "if": conditions, "do": operations}
	ctx := context.Background() // a caller that gives up must not cancel the transaction of the others
	_, _, err := a.send(ctx, http.MethodPost, "/v1/transactions", transaction)

	var rejection *agentError
	switch {
	case !errors.As(err, &rejection): // a success, or an unknown outcome
		finish(calls, err)
	case strings.HasSuffix(rejection.Type, "not-leader-in-term"):
		a.term = 0
		a.waiting = append(calls, a.waiting...)
	case len(calls) > 1 && rejection.canBeDueToOneCall():
		a.waiting = append(calls, a.waiting...)
	case rejection.status == http.StatusPreconditionFailed:
		sent, _ := json.Marshal(conditions)
		conflict := fmt.Sprint(string(sent), rejection.Condition, rejection.Found)
		if conflict == calls[0].conflict { // the reads do not see the change, so no further attempt can succeed
			finish(calls, err)
		} else {
			calls[0].conflict = conflict
			a.waiting = append(a.waiting, calls...) // at the end, so that a contended key does not block the others
		}
	default:
		finish(calls, err)
	}
	return err == nil
}

func finish(calls []*call, err error) {
	for _, c := range calls {
		c.outcome <- err
	}
}

// accesses are the reads and writes of a transaction. They encode as its conditions and operations.
type accesses struct {
	reads  []read
	writes []write
}

type read struct {
	Key      string `json:"key"`
	Revision int64  `json:"revision"` // 0 for a missing key
	value    []byte // nil for a missing key
}

type write struct {
	Put    string          `json:"put,omitempty"`
	Delete string          `json:"delete,omitempty"`
	Value  json.RawMessage `json:"value,omitempty"`
}

func (s accesses) canBeShared() bool {
	size := 0
	for _, r := range s.reads {
		size += len(r.Key)
	}
	for _, w := range s.writes {
		size += len(w.Put) + len(w.Delete) + len(w.Value)
	}
	return len(s.reads) <= maxItems && len(s.writes) <= maxItems && size <= maxSharedBytes
}

// Tx is the document as one run of a function sees it. Use it only in the function's goroutine, until it returns.
//
// If a method fails, Get reports false from then on, and Transact writes nothing and returns the error.
type Tx struct {
	accesses
	ctx      context.Context
	agent    *Agent
	returned chan error
	err      error // the first failure
}

// Get decodes the key's value into value, and reports whether the key exists. It sees the transaction's own writes.
func (tx *Tx) Get(key string, value any) bool {
	if !tx.canUse(key) {
		return false
	}
	var text []byte
	if text, tx.err = tx.textOf(key); tx.err != nil || text == nil {
		return false
	}
	if err := json.Unmarshal(text, value); err != nil {
		tx.err = fmt.Errorf("cannot decode the key %s: %w", key, err)
	}
	return tx.err == nil
}

// Put sets the key to the value as it is now.
func (tx *Tx) Put(key string, value any) {
	if !tx.canUse(key) {
		return
	}
	text, err := json.Marshal(value)
	if err != nil {
		tx.err = fmt.Errorf("%w: cannot encode the key %s: %w", ErrInvalid, key, err)
	}
	tx.writes = append(tx.writes, write{Put: key, Value: text})
}

// Delete deletes the key, if it exists.
func (tx *Tx) Delete(key string) {
	if tx.canUse(key) {
		tx.writes = append(tx.writes, write{Delete: key})
	}
}

func (tx *Tx) canUse(key string) bool {
	if tx.err == nil && (key == "" || !utf8.ValidString(key)) { // JSON would silently replace the invalid bytes
		tx.err = fmt.Errorf("%w: the key %q is empty or not UTF-8", ErrInvalid, key)
	}
	return tx.err == nil
}

// textOf returns the key's JSON after the writes so far, or nil for a missing key. It fetches each key only once.
func (tx *Tx) textOf(key string) ([]byte, error) {
	for i := len(tx.writes) - 1; i >= 0; i-- {
		if w := tx.writes[i]; w.Put == key || w.Delete == key {
			return w.Value, nil
		}
	}
	for _, r := range tx.reads {
		if r.Key == key {
			return r.value, nil
		}
	}
	text, etag, err := tx.agent.send(tx.ctx, http.MethodGet, "/v1/data/"+url.PathEscape(key)+"?consistency=local", nil)
	var rejection *agentError
	if errors.As(err, &rejection) && rejection.status == http.StatusNotFound {
		tx.reads = append(tx.reads, read{Key: key})
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	revision, err := strconv.ParseInt(strings.Trim(etag, `"`), 10, 64)
	tx.reads = append(tx.reads, read{key, revision, text})
	return text, err
}

// Fetch decodes the JSON at path into result. Only a transaction confirms that the result is still current.
func (a *Agent) Fetch(ctx context.Context, path string, result any) error {
	body, _, err := a.send(ctx, http.MethodGet, path, nil)
	if err != nil {
		return err
	}
	return json.Unmarshal(body, result)
}

// send returns the body and the ETag of a response with status 200. Any other status is an *agentError.
func (a *Agent) send(ctx context.Context, method, path string, content any) (body []byte, etag string, err error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	if content != nil {
		if body, err = json.Marshal(content); err != nil {
			return nil, "", err
		}
	}
	request, err := http.NewRequestWithContext(ctx, method, a.address+path, bytes.NewReader(body))
	if err != nil {
		return nil, "", err
	}
	request.Header.Set("Content-Type", "application/json")
	if a.token != "" {
		request.Header.Set("Authorization", "Bearer "+a.token)
	}
	response, err := http.DefaultClient.Do(request)
	if err != nil {
		return nil, "", err
	}
	defer response.Body.Close()
	if body, err = io.ReadAll(response.Body); err != nil || response.StatusCode == http.StatusOK {
		return body, response.Header.Get("ETag"), err
	}
	failure := &agentError{status: response.StatusCode}
	_ = json.Unmarshal(body, failure) // any other body leaves the fields empty
	return nil, "", failure
}

// agentError is a response of the agent with another status than 200.
type agentError struct {
	status           int
	Type, Detail     string
	Condition, Found int64 // for status 412: the index of the failed condition, and the key's revision
}

func (e *agentError) Error() string {
	return fmt.Sprintf("the agent responded with status %d: %s", e.status, e.Detail)
}

// Is lets errors.Is recognize the statuses after which no retry helps.
func (e *agentError) Is(target error) bool {
	return target == ErrInvalid && slices.Contains([]int{400, 413, 414, 422, 431}, e.status)
}

// canBeDueToOneCall reports whether nothing was written, and the other calls could succeed without one of them.
func (e *agentError) canBeDueToOneCall() bool {
	return e.Is(ErrInvalid) || e.status == http.StatusPreconditionFailed || e.status == http.StatusInsufficientStorage
}
