// This program sells numbered tickets, and neither loses one nor sells one twice when the leader changes.
//
// It follows the numbered steps in docs/data.md#other-languages. examples/tickets/README.md describes its routes,
// variables and keys. For a service of your own, keep Agent and Tx, and replace the functions from sell onwards.
package main

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"net/url"
	"os"
	"os/signal"
	"regexp"
	"strconv"
	"strings"
	"syscall"
	"time"
)

const (
	callTimeout = 10 * time.Second // an agent can wait 5 seconds for a leader before it responds
	stopTimeout = 2 * time.Second
	keepOrders  = time.Hour // longer than any client repeats an order, and shorter than the life of a pod
)

// ErrNotLeader means that this pod is a follower.
var ErrNotLeader = errors.New("this pod is not the leader")

type object = map[string]any

// Agent is the raftq agent in this pod. Create one for the process.
type Agent struct {
	address string
	token   string
	turn    chan struct{} // a lock for which a caller can stop waiting
}

// NewAgent returns the agent at address. The token may be empty.
func NewAgent(address, token string) *Agent {
	token, _, _ = strings.Cut(token, "\n") // step 1: the Secret has two lines during a rotation
	return &Agent{strings.TrimRight(address, "/"), strings.TrimSpace(token), make(chan struct{}, 1)}
}

// Transact runs decide, and stores its writes if this pod leads and every key that it has read is unchanged.
//
// After a conflict, decide runs again, so it must have no side effects. If decide returns an error, nothing is written.
// After any other error, the writes may still take effect. One call can read 64 keys and write 64 keys.
func (a *Agent) Transact(ctx context.Context, decide func(*Tx) error) error {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()

	select { // step 2: simultaneous transactions on the same keys would conflict with each other
	case a.turn <- struct{}{}:
		defer func() { <-a.turn }()
	case <-ctx.Done():
		return ctx.Err()
	}

	for {
		var leader struct {
			IsMe bool  `json:"is_me"`
			Term int64 `json:"term"`
		}
		if err := a.Fetch(ctx, "/v1/leader", &leader); err != nil { // step 3
			return err
		}
		if !leader.IsMe {
			return ErrNotLeader
		}

		// Step 4. The lists are not nil, because a nil slice would be sent as null, which the agent rejects.
		tx := &Tx{ctx: ctx, agent: a, conditions: []object{}, operations: []object{}}
		refusal := decide(tx)
		if tx.err != nil {
			return tx.err
		}
		if refusal != nil {
			tx.operations = []object{}
		}

		// Step 5. Even a transaction without operations is sent, because it confirms the reads.
		transaction := object{"term": leader.Term, "if": tx.conditions, "do": tx.operations}
		response, err := a.send(ctx, http.MethodPost, "/v1/transactions", transaction)
		if err != nil {
			return err
		}
		switch { // step 6
		case response.status == http.StatusOK:
			return refusal
		case response.status == http.StatusPreconditionFailed:
			continue // a key has changed
		case response.status == http.StatusConflict && strings.HasSuffix(response.problemType(), "not-leader-in-term"):
			continue // the leader has changed
		default:
			return response
		}
	}
}

// Fetch decodes the JSON at path into result. Only a transaction confirms that the result is still current.
func (a *Agent) Fetch(ctx context.Context, path string, result any) error {
	response, err := a.send(ctx, http.MethodGet, path, nil)
	if err != nil {
		return err
	}
	if response.status != http.StatusOK {
		return response
	}
	return json.Unmarshal(response.body, result)
}

func (a *Agent) send(ctx context.Context, method, path string, content object) (*agentResponse, error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	var body []byte
	if content != nil {
		var err error
		if body, err = json.Marshal(content); err != nil {
			return nil, err
		}
	}
	request, err := http.NewRequestWithContext(ctx, method, a.address+path, bytes.NewReader(body))
	if err != nil {
		return nil, err
	}
	request.Header.Set("Content-Type", "application/json")
	if a.token != "" {
		request.Header.Set("Authorization", "Bearer "+a.token)
	}
	response, err := http.DefaultClient.Do(request)
	if err != nil {
		return nil, err
	}
	defer response.Body.Close()
	body, err = io.ReadAll(response.Body)
	return &agentResponse{response.StatusCode, response.Header.Get("ETag"), body}, err
}

// agentResponse also serves as the error for an unexpected status.
type agentResponse struct {
	status int
	etag   string
	body   []byte
}

func (r *agentResponse) Error() string {
	return fmt.Sprintf("the agent responded with status %d: %s", r.status, bytes.TrimSpace(r.body))
}

func (r *agentResponse) problemType() string {
	var problem struct{ Type string }
	_ = json.Unmarshal(r.body, &problem) // any other body has no type
	return problem.Type
}

// Tx collects the reads and writes of one attempt of Transact.
type Tx struct {
	ctx        context.Context
	agent      *Agent
	conditions []object
	operations []object
	err        error // the first failed read
}

// Get decodes the key's stored value into value, and reports whether the key exists. It does not see this
// transaction's own writes. If the read fails, Get reports false, and Transact writes nothing and returns the error.
func (tx *Tx) Get(key string, value any) bool {
	if tx.err != nil {
		return false
	}
	var revision int64
	revision, tx.err = tx.read(key, value)
	tx.conditions = append(tx.conditions, object{"key": key, "revision": revision})
	return tx.err == nil && revision != 0
}

// read returns the key's revision, which is 0 for a missing key.
func (tx *Tx) read(key string, value any) (int64, error) {
	response, err := tx.agent.send(tx.ctx, http.MethodGet, "/v1/data/"+url.PathEscape(key)+"?consistency=local", nil)
	switch {
	case err != nil:
		return 0, err
	case response.status == http.StatusNotFound:
		return 0, nil
	case response.status != http.StatusOK:
		return 0, response
	}
	if err := json.Unmarshal(response.body, value); err != nil {
		return 0, fmt.Errorf("cannot decode the key %s: %w", key, err)
	}
	return strconv.ParseInt(strings.Trim(response.etag, `"`), 10, 64)
}

// Put sets the key when the transaction succeeds.
func (tx *Tx) Put(key string, value any) {
	tx.operations = append(tx.operations, object{"put": key, "value": value})
}

// Delete deletes the key when the transaction succeeds.
func (tx *Tx) Delete(key string) {
	tx.operations = append(tx.operations, object{"delete": key})
}

// sell returns the order's ticket. Step 8: the order's name is its request ID, so a repeated order changes nothing.
func sell(tx *Tx, order string) int64 {
	var ticket, last int64
	if tx.Get("order/"+order, &ticket) {
		return ticket
	}
	tx.Get("last-ticket", &last)
	ticket = last + 1
	tx.Put("last-ticket", ticket)
	tx.Put("order/"+order, ticket)
	return ticket
}

// expireOrders waits for keepOrders, and then deletes the orders that were placed before the wait.
func expireOrders(ctx context.Context, agent *Agent) error {
	var last int64
	var response *agentResponse
	err := agent.Fetch(ctx, "/v1/data/last-ticket", &last)
	if isMissing := errors.As(err, &response) && response.status == http.StatusNotFound; err != nil && !isMissing {
		return err
	}
	time.Sleep(keepOrders)
	for {
		// The listing only suggests keys. It needs no condition, because the transaction reads each key again.
		var oldest struct{ Keys object }
		if err := agent.Fetch(ctx, "/v1/data?prefix=order/&limit=64", &oldest); err != nil {
			return err
		}
		var deleted int
		err := agent.Transact(ctx, func(tx *Tx) error {
			deleted = 0
			for key := range oldest.Keys {
				var ticket int64
				if tx.Get(key, &ticket) && ticket <= last {
					tx.Delete(key)
					deleted++
				}
			}
			return nil
		})
		if err != nil || deleted == 0 {
			return err
		}
	}
}

// keepExpiring is step 9. It runs in every pod, but only the leader's pod deletes orders.
func keepExpiring(agent *Agent) {
	for {
		if err := expireOrders(context.Background(), agent); err != nil && !errors.Is(err, ErrNotLeader) {
			log.Printf("old orders will be deleted later: %v", err)
			time.Sleep(10 * time.Second)
		}
	}
}

var orderName = regexp.MustCompile(`^[\pL\pN_-]{1,100}$`)

func routes(agent *Agent, pod string) http.Handler {
	mux := http.NewServeMux()
	mux.HandleFunc("PUT /orders/{order}", func(w http.ResponseWriter, r *http.Request) {
		order := r.PathValue("order")
		if !orderName.MatchString(order) {
			respond(w, http.StatusBadRequest, object{"error": "name the order with up to 100 letters, digits, - and _"})
			return
		}
		var ticket int64
		err := agent.Transact(r.Context(), func(tx *Tx) error {
			ticket = sell(tx, order)
			return nil
		})
		if err != nil {
			log.Printf("order %s failed: %v", order, err)
			w.Header().Set("Connection", "close") // step 7: a new connection reaches the current leader
			w.Header().Set("Retry-After", "1")
			respond(w, http.StatusServiceUnavailable, object{"error": err.Error()})
			return
		}
		respond(w, http.StatusOK, object{"order": order, "ticket": ticket, "pod": pod})
	})
	mux.HandleFunc("GET /ready", func(w http.ResponseWriter, r *http.Request) {
		fmt.Fprint(w, "ready") // also in a follower, because only a Ready pod can take over
	})
	return mux
}

func respond(w http.ResponseWriter, status int, body object) {
	w.Header().Set("Content-Type", "application/json")
	w.WriteHeader(status)
	_ = json.NewEncoder(w).Encode(body) // a client that gets no response repeats its order
}

func main() {
	stopping, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM, os.Interrupt)
	defer stop()
	pod, err := os.Hostname()
	if err != nil {
		log.Fatal(err)
	}
	agent := NewAgent(cmp.Or(os.Getenv("AGENT_URL"), "http://localhost:7480"), os.Getenv("TOKEN"))
	server := &http.Server{
		Addr:         net.JoinHostPort(os.Getenv("LISTEN_HOST"), cmp.Or(os.Getenv("LISTEN_PORT"), "8080")),
		Handler:      routes(agent, pod),
		ReadTimeout:  2 * callTimeout, // both limits leave time to respond after a call has timed out
		WriteTimeout: 2 * callTimeout,
		IdleTimeout:  2 * time.Minute,
	}
	go keepExpiring(agent)
	go func() {
		if err := server.ListenAndServe(); !errors.Is(err, http.ErrServerClosed) {
			log.Fatal(err)
		}
	}()

	<-stopping.Done()
	ctx, cancel := context.WithTimeout(context.Background(), stopTimeout)
	defer cancel()
	if err := server.Shutdown(ctx); err != nil {
		log.Printf("stopping with unanswered orders, which their clients will repeat: %v", err)
	}
}
