package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"math/big"
	"net/http"
	"net/http/httptest"
	"runtime"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"
)

// fakeAgent has the data routes of a leader, and the limits of the real agent.
type fakeAgent struct {
	mutex        sync.Mutex
	term         int64 // 0 on a follower, and -1 if no leader is known
	values       map[string]string
	revisions    map[string]int64
	revision     int64
	transactions int
	lags         bool // whether a local read finds no key
	// interfere runs before each transaction. A status other than 0 replaces the transaction.
	interfere func(body string) (status int)
}

func (f *fakeAgent) set(key, value string) {
	f.revision++
	f.values[key] = value
	f.revisions[key] = f.revision
}

func (f *fakeAgent) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	f.mutex.Lock()
	defer f.mutex.Unlock()
	key, isRead := strings.CutPrefix(r.URL.Path, "/v1/data/")
	switch {
	case r.URL.Path == "/v1/leader" && f.term < 0:
		w.WriteHeader(503)
		fmt.Fprint(w, `{"type": "urn:raftq:problem:no-leader"}`)
	case r.URL.Path == "/v1/leader":
		fmt.Fprintf(w, `{"is_me": %t, "term": %d}`, f.term != 0, f.term)
	case isRead && (f.revisions[key] == 0 || f.lags && r.URL.Query().Get("consistency") == "local"):
		w.WriteHeader(404)
	case isRead:
		w.Header().Set("ETag", fmt.Sprintf(`"%d"`, f.revisions[key]))
		fmt.Fprint(w, f.values[key])
	default:
		body, _ := io.ReadAll(r.Body)
		status, response := f.transact(body)
		w.WriteHeader(status)
		fmt.Fprint(w, response)
	}
}

func (f *fakeAgent) transact(body []byte) (status int, response string) {
	f.transactions++
	if f.interfere != nil {
		if status := f.interfere(string(body)); status != 0 {
			return status, "{}"
		}
	}
	var transaction struct {
		Term *int64
		If   []read
		Do   []write
	}
	switch err := json.Unmarshal(body, &transaction); {
	case err != nil || transaction.If == nil || transaction.Do == nil:
		return 422, "{}"
	case len(transaction.If) > 64 || len(transaction.Do) > 64 || len(body) > 1<<20:
		return 413, "{}"
	case transaction.Term != nil && *transaction.Term < 1:
		return 422, "{}"
	case transaction.Term != nil && *transaction.Term != f.term:
		return 409, `{"type": "urn:raftq:problem:not-leader-in-term"}`
	}
	for i, condition := range transaction.If {
		if found := f.revisions[condition.Key]; found != condition.Revision {
			return 412, fmt.Sprintf(`{"condition": %d, "found": %d}`, i, found)
		}
	}
	for _, operation := range transaction.Do {
		if operation.Put != "" {
			f.set(operation.Put, string(operation.Value))
		}
		delete(f.values, operation.Delete)
		delete(f.revisions, operation.Delete)
	}
	return 200, "{}"
}

// rejecting returns an interference that responds with the status to each transaction that contains the text.
func rejecting(text string, status int) func(string) int {
	return func(body string) int {
		if strings.Contains(body, text) {
			return status
		}
		return 0
	}
}

type function = func(*Tx) error

// transact is Transact for a function without a result.
func transact(ctx context.Context, agent *Agent, decide function) error {
	_, err := Transact(ctx, agent, func(tx *Tx) (any, error) { return nil, decide(tx) })
	return err
}

func has(tx *Tx, key string) bool {
	_, exists := Get[any](tx, key)
	return exists
}

// scene is an Agent that talks to a fakeAgent.
type scene struct {
	*testing.T
	*Agent
	fake *fakeAgent
}

func newScene(t *testing.T) scene {
	fake := &fakeAgent{term: 1, values: map[string]string{}, revisions: map[string]int64{}}
	server := httptest.NewServer(fake)
	t.Cleanup(server.Close)
	agent := NewAgent(server.URL, "")
	agent.startWithin = time.Hour // the speed of the machine must not decide which calls share a transaction
	agent.shedAfter = time.Hour
	agent.collectFor = time.Hour
	return scene{t, agent, fake}
}

func (s scene) change(change func(*fakeAgent)) {
	s.fake.mutex.Lock()
	defer s.fake.mutex.Unlock()
	change(s.fake)
}

var errDidNotReturn = errors.New("the caller has panicked or exited")

// start calls Transact in a new goroutine, which recovers from a panic as a handler of net/http does.
func (s scene) start(ctx context.Context, decide function) <-chan error {
	outcome := make(chan error, 1)
	go func() {
		err := errDidNotReturn
		defer func() {
			_ = recover()
			outcome <- err
		}()
		err = transact(ctx, s.Agent, decide)
	}()
	return outcome
}

// enqueue starts a call while another one holds the turn, and waits until it is in the queue.
func (s scene) enqueue(ctx context.Context, decide function) <-chan error {
	before := len(s.queue)
	outcome := s.start(ctx, decide)
	for len(s.queue) == before && len(outcome) == 0 {
		time.Sleep(100 * time.Microsecond)
	}
	return outcome
}

// holdTurn makes all later calls wait until release is called. The holder then leaves no trace in the transaction.
func (s scene) holdTurn() (release func()) {
	started, released := make(chan struct{}), make(chan struct{})
	s.start(context.Background(), func(tx *Tx) error {
		close(started)
		<-released
		tx.Delete("")
		return nil
	})
	<-started
	return func() { close(released) }
}

// together lets the functions wait in this order, and returns their outcomes.
func (s scene) together(functions ...function) (outcomes []error) {
	release := s.holdTurn()
	var pending []<-chan error
	for _, decide := range functions {
		pending = append(pending, s.enqueue(context.Background(), decide))
	}
	release()
	for _, outcome := range pending {
		outcomes = append(outcomes, <-outcome)
	}
	return outcomes
}

// wantOutcomes compares the outcomes in order. The last wanted error also stands for all further outcomes.
func (s scene) wantOutcomes(outcomes []error, wanted ...error) {
	s.Helper()
	for i, err := range outcomes {
		if want := wanted[min(i, len(wanted)-1)]; !errors.Is(err, want) {
			s.Errorf("call %d returned %v instead of %v", i, err, want)
		}
	}
}

func (s scene) wantDocument(wanted map[string]string) {
	s.Helper()
	s.change(func(f *fakeAgent) {
		if !maps.Equal(f.values, wanted) {
			s.Errorf("the document is %.20v instead of %.20v", f.values, wanted)
		}
	})
}

func (s scene) wantTransactions(wanted int) {
	s.Helper()
	s.change(func(f *fakeAgent) {
		if f.transactions != wanted {
			s.Errorf("the agent got %d transactions instead of %d", f.transactions, wanted)
		}
	})
}

func add(key string, amount int) function {
	return func(tx *Tx) error {
		number, _ := Get[int](tx, key)
		tx.Put(key, number+amount)
		return nil
	}
}

func times(count int, create func(i int) function) (functions []function) {
	for i := range count {
		functions = append(functions, create(i))
	}
	return functions
}

func TestFunctionSeesItsOwnWrites(t *testing.T) {
	s := newScene(t)
	s.change(func(f *fakeAgent) { f.set("a b/ü", "100"); f.set("gone", "1") })
	s.wantOutcomes(s.together(func(tx *Tx) error {
		_ = add("a b/ü", -30)(tx)
		_ = add("a b/ü", 30)(tx)
		tx.Delete("gone")
		tx.Put("null", nil)
		if has(tx, "gone") || !has(tx, "null") {
			return errors.New("a deleted key exists, or a key with null does not")
		}
		return nil
	}), nil)
	s.wantDocument(map[string]string{"a b/ü": "100", "null": "null"})
}

func TestDiscardedRunLeavesNothingInTheValuesOrTheResult(t *testing.T) {
	s := newScene(t)
	s.change(func(f *fakeAgent) {
		f.interfere = func(string) int { f.interfere = nil; f.set("rival", "1"); return 0 }
	})
	cart, err := Transact(context.Background(), s.Agent, func(tx *Tx) ([]string, error) {
		cart, _ := Get[[]string](tx, "cart")
		cart = append(cart, fmt.Sprint(has(tx, "rival")))
		tx.Put("cart", cart)
		return cart, nil
	})
	if err != nil || !slices.Equal(cart, []string{"true"}) {
		t.Errorf("the call returned %q and %v", cart, err)
	}
	s.wantDocument(map[string]string{"cart": `["true"]`, "rival": "1"})
}

func TestFailedCallReturnsTheZeroValue(t *testing.T) {
	s := newScene(t)
	s.change(func(f *fakeAgent) { f.interfere = rejecting("unconfirmed", 504) })
	for name, decide := range map[string]func(*Tx) (int, error){
		"refusal":         func(*Tx) (int, error) { return 7, errors.New("refused") },
		"invalid key":     func(tx *Tx) (int, error) { tx.Delete(""); return 7, nil },
		"unknown outcome": func(tx *Tx) (int, error) { tx.Delete("unconfirmed"); return 7, nil },
	} {
		if result, err := Transact(context.Background(), s.Agent, decide); result != 0 || err == nil {
			t.Errorf("%s: the call returned %d and %v", name, result, err)
		}
	}
}

func TestTxPanicsAfterItsFunctionHasReturned(t *testing.T) {
	s := newScene(t)
	tx, _ := Transact(context.Background(), s.Agent, func(tx *Tx) (*Tx, error) { return tx, nil })
	for name, use := range map[string]func(){
		"Get":    func() { has(tx, "a") },
		"Keys":   func() { tx.Keys("a", 1) },
		"Put":    func() { tx.Put("a", 1) },
		"Delete": func() { tx.Delete("a") },
	} {
		t.Run(name, func(t *testing.T) {
			defer func() { _ = recover() }()
			use()
			t.Error("it has returned")
		})
	}
}

func TestGoroutinesOfAFunctionCanShareItsTx(t *testing.T) {
	s := newScene(t)
	wanted := map[string]string{}
	s.wantOutcomes(s.together(func(tx *Tx) error {
		var running sync.WaitGroup
		for i := range maxItems {
			wanted[fmt.Sprint(i)] = "1"
			running.Go(func() {
				_ = add(fmt.Sprint(i), 1)(tx)
			})
		}
		running.Wait()
		return nil
	}), nil)
	s.wantDocument(wanted)
}

func TestPutRefusesOnlyValuesThatJSONWouldLose(t *testing.T) {
	type hidden struct{ count int }
	type counts map[string]int
	type shown struct{ Count int }
	type mixed struct {
		Name  string
		count int
	}
	type tagged struct {
		shown
		_     int
		cache hidden `json:"-"`
	}
	for want, values := range map[error][]any{
		ErrInvalid: {
			hidden{1}, &mixed{}, []hidden{{}}, map[string]any{"a": [1]*hidden{{}}}, struct{ hidden }{},
			struct{ counts }{}, struct{ Failure error }{errors.New("lost")}, *big.NewInt(1), []any{float64(1 << 53)},
		},
		nil: {
			nil, (*hidden)(nil), struct{}{}, tagged{}, time.Now(), big.NewInt(1), &struct{ Sum big.Int }{},
			json.RawMessage("1"), []byte("a"), float64(1 << 60), []any{1<<53 - 1, float64(1<<53 - 1), 6e23, nil},
			[]any{slog.Level(1 << 60)}, // a number that encodes itself as text
		},
	} {
		s := newScene(t)
		for _, value := range values {
			if err := s.together(func(tx *Tx) error { tx.Put("a", value); return nil })[0]; !errors.Is(err, want) {
				t.Errorf("Put of %#v returned %v", value, err)
			}
		}
	}
}

// copying returns a function that reads the key "from" as a T, and puts its value into the key "to".
func copying[T any](tx *Tx) error {
	value, _ := Get[T](tx, "from")
	tx.Put("to", value)
	return nil
}

func TestGetRefusesATypeThatWouldLoseAPartOfTheValue(t *testing.T) {
	const stored = `{"id":-9007199254740993}`
	s := newScene(t)
	s.change(func(f *fakeAgent) { f.set("from", stored) })
	for i, lossy := range []function{
		func(tx *Tx) error { Get[any](tx, "from"); return nil },
		func(tx *Tx) error { Get[map[string]any](tx, "from"); return nil },
		func(tx *Tx) error { Get[struct{ ID any }](tx, "from"); return nil },
		func(tx *Tx) error { Get[struct{ id int64 }](tx, "from"); return nil },
		func(tx *Tx) error { tx.Put("to", map[string]any{"id": int64(1<<53 + 1)}); return nil },
	} {
		if err := s.together(lossy)[0]; err == nil || IsTemporary(err) {
			t.Errorf("call %d returned %v", i, err)
		}
	}
	for _, exact := range []function{
		copying[map[string]int64], copying[map[string]json.Number], copying[json.RawMessage],
	} {
		s.wantOutcomes(s.together(exact), nil)
		s.wantDocument(map[string]string{"from": stored, "to": stored})
	}
}

func TestFailedGetIsReportedInsteadOfThePanicThatItCauses(t *testing.T) {
	s := newScene(t)
	s.change(func(f *fakeAgent) { f.set("stock", `"no map"`) })
	err := s.together(func(tx *Tx) error {
		stock, _ := Get[map[int]int](tx, "stock")
		stock[7]++
		tx.Put("stock", stock)
		return nil
	})[0]
	if !errors.As(err, new(*json.UnmarshalTypeError)) {
		t.Errorf("the call returned %v", err)
	}
}

func TestOnlyErrorsThatPassAreTemporary(t *testing.T) {
	s := newScene(t)
	for want, statuses := range map[bool][]int{true: {429, 500, 503, 504}, false: {401, 403, 409, 413, 507}} {
		for _, status := range statuses {
			s.change(func(f *fakeAgent) { f.interfere = rejecting("", status) })
			if err := s.together(add("n", 1))[0]; IsTemporary(err) != want {
				t.Errorf("IsTemporary is %t for: %v", !want, err)
			}
		}
	}
	failureAt := func(address string) error {
		return transact(context.Background(), NewAgent(address, ""), add("n", 1))
	}
	untrusted := httptest.NewTLSServer(nil)
	defer untrusted.Close()
	stopped := httptest.NewServer(nil)
	stopped.Close()
	for err, want := range map[error]bool{
		failureAt(stopped.URL):                                                    true,
		failureAt(untrusted.URL):                                                  false,
		failureAt(strings.Replace(s.address, "http", "https", 1)):                 false,
		failureAt(strings.Replace(s.address, "http://127.0.0.1", "localhost", 1)): false,

		ErrNotLeader: true, ErrOverloaded: true, context.DeadlineExceeded: true,
		ErrInvalid: false, errors.New("refused"): false, nil: false,
	} {
		if IsTemporary(err) != want {
			t.Errorf("IsTemporary is %t for: %v", !want, err)
		}
	}
}

func TestWaitingCallsShareATransaction(t *testing.T) {
	s := newScene(t)
	s.wantOutcomes(s.together(add("n", 1), add("n", 10), add("n", 100)), nil)
	s.wantDocument(map[string]string{"n": "111"})
	s.wantTransactions(1)
}

func TestNoCallJoinsATransactionAfterTheTimeForCollecting(t *testing.T) {
	s := newScene(t)
	s.collectFor = 0
	s.wantOutcomes(s.together(add("n", 1), add("n", 1)), nil)
	s.wantTransactions(2)
}

func TestSharedTransactionsStayWithinTheLimits(t *testing.T) {
	for name, use := range map[string]func(tx *Tx, key string){
		"reads":  func(tx *Tx, key string) { has(tx, key) },
		"writes": func(tx *Tx, key string) { tx.Put(key, 1) },
	} {
		t.Run(name, func(t *testing.T) {
			s := newScene(t)
			s.wantOutcomes(s.together(times(3, func(i int) function {
				return func(tx *Tx) error {
					for j := range 32 {
						use(tx, fmt.Sprint(i, "/", j))
					}
					return nil
				}
			})...), nil)
			s.wantTransactions(2)
		})
	}
	t.Run("bytes", func(t *testing.T) {
		s := newScene(t)
		large := func(tx *Tx) error { tx.Put("large", strings.Repeat("x", maxSharedBytes)); return nil }
		s.wantOutcomes(s.together(add("n", 1), large, add("n", 1)), nil)
		s.wantTransactions(3)
	})
}

func TestFailedCallDoesNotAffectTheOthers(t *testing.T) {
	refusal := errors.New("refused")
	other := newScene(t)
	nested := func(*Tx) error { return transact(context.Background(), other.Agent, add("n", 1)) }
	for name, test := range map[string]struct {
		fail function
		want error
	}{
		"refusal":        {func(*Tx) error { return refusal }, refusal},
		"panic":          {func(*Tx) error { panic("bug") }, errDidNotReturn},
		"Goexit":         {func(*Tx) error { runtime.Goexit(); return nil }, errDidNotReturn},
		"nested call":    {nested, errDidNotReturn},
		"invalid key":    {add("\xff", 1), ErrInvalid},
		"invalid value":  {func(tx *Tx) error { tx.Put("a", func() {}); return nil }, ErrInvalid},
		"invalid prefix": {func(tx *Tx) error { tx.Keys("\xff", 1); return nil }, ErrInvalid},
		"invalid limit":  {func(tx *Tx) error { tx.Keys("a", 0); return nil }, ErrInvalid},
		"rejected key":   {add("rejected", 1), ErrInvalid},
		"too many writes": {func(tx *Tx) error {
			for range 64 {
				tx.Delete("a")
			}
			return nil
		}, ErrInvalid},
	} {
		t.Run(name, func(t *testing.T) {
			s := newScene(t)
			s.change(func(f *fakeAgent) { f.interfere = rejecting("rejected", 422) })
			failing := func(tx *Tx) error {
				_ = add("n", 1000)(tx)
				return test.fail(tx)
			}
			s.wantOutcomes(s.together(add("n", 1), failing, add("n", 10)), nil, test.want, nil)
			s.wantDocument(map[string]string{"n": "11"})
		})
	}
}

func TestCallFailsAloneAtItsFirstReadBeyondTheLimit(t *testing.T) {
	s := newScene(t)
	s.change(func(f *fakeAgent) {
		for i := range 1000 {
			f.set(fmt.Sprint(i), "1")
		}
	})
	found := 0
	readAll := func(tx *Tx) error {
		for i := range 1000 {
			if has(tx, fmt.Sprint(i)) {
				found++
			}
		}
		return nil
	}
	s.wantOutcomes(s.together(add("n", 1), readAll, add("n", 1)), nil, ErrInvalid, nil)
	s.wantTransactions(1)
	if found != maxItems {
		t.Errorf("the call has read %d keys", found)
	}
}

func TestMarkupIsStoredWithoutEscapes(t *testing.T) {
	s := newScene(t)
	page := strings.Repeat("<&>", 100_000)
	s.wantOutcomes(s.together(func(tx *Tx) error { tx.Put("page", page); return nil }), nil)
	s.wantDocument(map[string]string{"page": `"` + page + `"`})
}

func TestValueOfAnotherTypeFailsOnlyItsCall(t *testing.T) {
	s := newScene(t)
	s.change(func(f *fakeAgent) { f.set("text", `"a"`) })
	outcomes := s.together(add("text", 1), add("n", 1))
	if wrongType := new(json.UnmarshalTypeError); !errors.As(outcomes[0], &wrongType) {
		t.Errorf("the call returned %v", outcomes[0])
	}
	s.wantDocument(map[string]string{"text": `"a"`, "n": "1"})
}

func TestDeletionSucceedsBesideAWriteToAFullDocument(t *testing.T) {
	s := newScene(t)
	s.change(func(f *fakeAgent) {
		f.set("old", "1")
		f.interfere = rejecting(`"put"`, 507)
	})
	outcomes := s.together(add("n", 1), func(tx *Tx) error { tx.Delete("old"); return nil })
	if outcomes[0] == nil || outcomes[1] != nil {
		t.Errorf("the calls returned %v", outcomes)
	}
	s.wantDocument(map[string]string{})
}

func TestAbandonedCallsDoNotAffectTheOthers(t *testing.T) {
	s := newScene(t)
	release := s.holdTurn()
	waiting, abandonWaiting := context.WithCancel(context.Background())
	running, abandonRunning := context.WithCancel(context.Background())
	joined, abandonJoined := context.WithCancel(context.Background())
	othersEnded := make(chan struct{})
	first := s.enqueue(joined, add("n", 1))
	second := s.enqueue(waiting, add("n", 10))
	third := s.enqueue(running, func(tx *Tx) error {
		tx.Put("n", 100)
		abandonJoined()
		abandonRunning()
		<-othersEnded
		tx.Put("n", 200)
		return nil
	})
	fourth := s.enqueue(context.Background(), add("n", 1000))
	abandonWaiting()
	s.wantOutcomes([]error{<-second}, context.Canceled)
	release()
	s.wantOutcomes([]error{<-fourth}, nil)
	close(othersEnded)
	s.wantOutcomes([]error{<-third}, context.Canceled)
	<-first // it had joined the transaction, so it gets either that outcome or its context's error
	s.wantDocument(map[string]string{"n": "1001"})
}

func TestConflictRunsTheFunctionsAgainEvenAfterARefusal(t *testing.T) {
	s := newScene(t)
	s.change(func(f *fakeAgent) {
		f.interfere = func(string) int { f.interfere = nil; f.set("stock", "5"); return 0 }
	})
	take := func(tx *Tx) error {
		if !has(tx, "stock") {
			return errors.New("sold out")
		}
		return add("stock", -1)(tx)
	}
	s.wantOutcomes(s.together(add("n", 1), take, add("n", 1)), nil)
	s.wantDocument(map[string]string{"n": "2", "stock": "4"})
}

func TestContendedKeyDoesNotBlockTheOthers(t *testing.T) {
	s := newScene(t)
	s.change(func(f *fakeAgent) {
		f.interfere = func(string) int {
			if f.values["n"] == "" {
				f.set("contended", "10")
			}
			return 0
		}
	})
	s.wantOutcomes(s.together(add("contended", 1), add("n", 1)), nil)
	s.wantDocument(map[string]string{"contended": "11", "n": "1"})
}

func TestSameConflictIsRepeatedOnlyOnce(t *testing.T) {
	s := newScene(t)
	s.change(func(f *fakeAgent) { f.interfere = func(string) int { return 412 } })
	if err := s.together(add("n", 1))[0]; err == nil {
		t.Error("the call has succeeded")
	}
	s.wantTransactions(2)
}

func TestUnknownOutcomeIsNotRepeatedAndConfirmsNoRefusal(t *testing.T) {
	s := newScene(t)
	s.change(func(f *fakeAgent) { f.interfere = func(string) int { return 504 } })
	for _, err := range s.together(add("n", 1), func(*Tx) error { return errors.New("refused") }) {
		if failure := new(agentError); !errors.As(err, &failure) || failure.status != 504 {
			t.Errorf("a call returned %v", err)
		}
	}
	s.wantTransactions(1)
}

func TestCallsFollowTheLeadership(t *testing.T) {
	s := newScene(t)
	for _, step := range []struct {
		term int64
		want error
	}{{1, nil}, {3, nil}, {-1, ErrNotLeader}, {0, ErrNotLeader}, {0, ErrNotLeader}, {5, nil}} {
		s.change(func(f *fakeAgent) { f.term = step.term })
		s.wantOutcomes([]error{transact(context.Background(), s.Agent, add("n", 1))}, step.want)
	}
	s.wantDocument(map[string]string{"n": "3"})
}

func TestAllowFollowerCommitsWhoeverLeads(t *testing.T) {
	s := newScene(t)
	s.AllowFollower = true
	for _, term := range []int64{1, 0, -1, 3} {
		s.change(func(f *fakeAgent) { f.term = term })
		s.wantOutcomes([]error{transact(context.Background(), s.Agent, add("n", 1))}, nil)
	}
	s.wantDocument(map[string]string{"n": "4"})
}

func TestLeaderWithAllowFollowerMayListKeysAndSendsItsTerm(t *testing.T) {
	s := newScene(t)
	s.AllowFollower = true
	s.change(func(f *fakeAgent) { f.interfere = rejecting(`"term":`, 413) })
	mayList := false
	call := func(tx *Tx) error { mayList = !tx.isOnFollower; return nil }
	s.wantOutcomes([]error{transact(context.Background(), s.Agent, call)}, ErrInvalid)
	if !mayList {
		t.Error("the leader would refuse a listing")
	}
}

func TestFollowerRefusesOnlyTheCallThatListsKeys(t *testing.T) {
	s := newScene(t)
	s.AllowFollower = true
	s.change(func(f *fakeAgent) { f.term = 0 })
	listing := func(tx *Tx) error { tx.Put("listed", tx.Keys("jobs/", 1)); return nil }
	s.wantOutcomes(s.together(add("n", 1), listing, add("n", 10)), nil, ErrNotLeader, nil)
	s.wantDocument(map[string]string{"n": "11"})
	s.wantTransactions(1)
}

func TestLaggingFollowerCausesNoConflict(t *testing.T) {
	s := newScene(t)
	s.AllowFollower = true
	s.change(func(f *fakeAgent) { f.term = 0; f.lags = true; f.set("n", "1") })
	s.wantOutcomes(s.together(add("n", 1)), nil)
	s.wantDocument(map[string]string{"n": "2"})
	s.wantTransactions(1)
}

func TestFullQueueRefusesACallAtOnceAndServesTheOthers(t *testing.T) {
	s := newScene(t)
	release := s.holdTurn()
	var admitted []<-chan error
	for range queueLength {
		admitted = append(admitted, s.start(context.Background(), add("n", 1)))
	}
	for len(s.queue) < queueLength {
		time.Sleep(time.Millisecond)
	}
	s.wantOutcomes([]error{transact(context.Background(), s.Agent, add("n", 1000))}, ErrOverloaded)
	release()
	for _, outcome := range admitted {
		s.wantOutcomes([]error{<-outcome}, nil)
	}
	s.wantDocument(map[string]string{"n": fmt.Sprint(queueLength)})
}

func TestOverloadShedsTheOldestCallsUntilTheRestFitATransaction(t *testing.T) {
	s := newScene(t)
	s.shedAfter = -1
	outcomes := s.together(times(maxItems+1, func(int) function { return add("n", 1) })...)
	s.wantOutcomes(outcomes, ErrOverloaded, ErrOverloaded, nil)
	s.wantDocument(map[string]string{"n": fmt.Sprint(maxItems - 1)})
}

func TestCallThatCannotStartInTimeIsRefusedWhileTheTurnIsStillHeld(t *testing.T) {
	s := newScene(t)
	release := s.holdTurn()
	s.startWithin = time.Millisecond
	s.wantOutcomes([]error{transact(context.Background(), s.Agent, add("n", 1000))}, ErrOverloaded)
	s.startWithin = time.Hour
	release()
	s.wantOutcomes([]error{transact(context.Background(), s.Agent, add("n", 1))}, nil)
	s.wantDocument(map[string]string{"n": "1"})
}

func TestStartedCallOutlastsTheTimeForStarting(t *testing.T) {
	s := newScene(t)
	s.startWithin = time.Millisecond
	for hasStarted := false; !hasStarted; s.startWithin *= 2 { // a busy machine may need longer to start it
		err := transact(context.Background(), s.Agent, func(*Tx) error {
			hasStarted = true
			time.Sleep(2 * s.startWithin)
			return nil
		})
		if hasStarted && err != nil {
			t.Errorf("the call returned %v", err)
		}
	}
}
