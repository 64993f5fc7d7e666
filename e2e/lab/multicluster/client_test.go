//go:build multicluster

package multicluster

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/e2e/lab"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// A client connects like a program in a pod.
type client struct {
	dial func(ctx context.Context, address string) (net.Conn, error)
}

func podClient(t *testing.T, c *lab.Cluster, namespace, selector string) client {
	t.Helper()
	return client{podNetwork(t, c, namespace, selector).Dial}
}

// outsider connects from the network between the clusters.
var outsider = client{func(ctx context.Context, address string) (net.Conn, error) {
	return new(net.Dialer).DialContext(ctx, "tcp", address)
}}

// A request is an HTTP request, or a TCP connection if the scheme of url is tcp.
type request struct {
	method, url, host string
	header            http.Header
	h2                bool
	upload            int           // bytes in the body
	timeout           time.Duration // the default is 20 s
	// show names a header whose values, as the application received them, are
	// part of the outcome.
	show string
}

// get returns a request to a port of the Service cart.
func (m *mesh) get(port int) request {
	if port == 90 {
		return request{url: "tcp://" + m.cartIP + ":90"}
	}
	return request{url: fmt.Sprintf("http://%s:%d/hello", m.cartIP, port), h2: port == 81}
}

func (r request) withMethod(method string) request {
	r.method = method
	return r
}

func (r request) showingHop() request {
	r.show = "X-Hop"
	return r
}

func (c client) transport(r request) *http.Transport {
	transport := &http.Transport{
		DialContext: func(ctx context.Context, _, address string) (net.Conn, error) { return c.dial(ctx, address) },
		Protocols:   new(http.Protocols),
	}
	transport.Protocols.SetHTTP1(!r.h2)
	transport.Protocols.SetUnencryptedHTTP2(r.h2)
	return transport
}

// fetch sends r on a new connection, and returns the body of a 200 response.
func (c client) fetch(r request) (string, error) {
	transport := c.transport(r)
	defer transport.CloseIdleConnections()
	status, body, err := roundTrip(transport, r)
	if err == nil && status != http.StatusOK {
		err = fmt.Errorf("%s: status %d: %s", r.url, status, body)
	}
	return body, err
}

func roundTrip(transport *http.Transport, r request) (status int, body string, err error) {
	req, err := http.NewRequest(cmp.Or(r.method, http.MethodGet), r.url, bytes.NewReader(make([]byte, r.upload)))
	if err != nil {
		return 0, "", err
	}
	req.Host = r.host
	maps.Copy(req.Header, r.header)
	resp, err := (&http.Client{Transport: transport, Timeout: cmp.Or(r.timeout, 20*time.Second)}).Do(req)
	if err != nil {
		return 0, "", err
	}
	defer func() { _ = resp.Body.Close() }() // the body has been read
	text, err := io.ReadAll(resp.Body)
	return resp.StatusCode, string(text), err
}

var versionPattern = regexp.MustCompile(`^Hello version: (\w+)`)

// outcome sends r and describes the result, such as "200 west" for a response
// from a pod in West, "403", or "error", for which it also returns the error.
func outcome(transport *http.Transport, r request) (string, error) {
	status, body, err := roundTrip(transport, r)
	if err != nil {
		return "error", err
	}
	words := []string{strconv.Itoa(status)}
	if m := versionPattern.FindStringSubmatch(body); m != nil {
		words = append(words, m[1])
	}
	for line := range strings.Lines(body) {
		if value, ok := strings.CutPrefix(strings.TrimSpace(line), r.show+": "); ok {
			words = append(words, r.show+"="+value)
		}
	}
	return strings.Join(words, " "), nil
}

// once sends r on a new connection and returns its [outcome]. For TCP, that is
// the pod's cluster or "error".
func (c client) once(r request) string {
	result, _ := c.try(r) // the result shows a failure
	return result
}

// try is like [client.once], but also returns the client's error.
func (c client) try(r request) (string, error) {
	address, isTCP := strings.CutPrefix(r.url, "tcp://")
	if !isTCP {
		transport := c.transport(r)
		defer transport.CloseIdleConnections()
		return outcome(transport, r)
	}
	conn, err := c.dial(context.Background(), address)
	if err != nil {
		return "error", err
	}
	defer func() { _ = conn.Close() }() // nothing was written
	_ = conn.SetDeadline(time.Now().Add(20 * time.Second))
	var word string
	if _, err := fmt.Fscanln(conn, &word); err != nil {
		return "error", err
	}
	return word, nil
}

// expect sends batches of r until one batch has exactly the wanted outcomes.
func (c client) expect(t *testing.T, r request, want ...string) {
	t.Helper()
	testutil.Within(t, applyTimeout, func() error {
		got := map[string]int{}
		var clientErr error
		for range 12 {
			result, err := c.try(r)
			clientErr = cmp.Or(err, clientErr)
			if got[result]++; !slices.Contains(want, result) {
				break
			}
		}
		if !slices.Equal(slices.Sorted(maps.Keys(got)), slices.Sorted(slices.Values(want))) {
			return errors.Join(fmt.Errorf("%s %s: got %v, want %q", r.method, r.url, got, want), clientErr)
		}
		return nil
	})
}

// A load sends allowed and forbidden requests in the background.
type load struct {
	stop    context.CancelFunc
	workers sync.WaitGroup

	mu                 sync.Mutex
	allowed, forbidden map[string]int // by outcome
}

// startLoad starts up to 100 allowed requests per second, over HTTP/1.1 and
// HTTP/2 and on new and reused connections. It adds requests that the policy
// forbids because of their method or their client.
func (m *mesh) startLoad(t *testing.T) *load {
	ctx, stop := context.WithCancel(t.Context())
	l := &load{stop: stop, allowed: map[string]int{}, forbidden: map[string]int{}}
	start := func(c client, r request, reuse bool, pause time.Duration, outcomes map[string]int) {
		r.timeout = 10 * time.Second
		transport := c.transport(r)
		transport.DisableKeepAlives = !reuse
		l.workers.Go(func() {
			defer transport.CloseIdleConnections()
			for ; ctx.Err() == nil; time.Sleep(pause) {
				result, _ := outcome(transport, r) // the result shows a failure
				l.mu.Lock()
				outcomes[result]++
				l.mu.Unlock()
			}
		})
	}
	start(m.front, m.get(80), true, 25*time.Millisecond, l.allowed)
	start(m.front, m.get(81), true, 25*time.Millisecond, l.allowed)
	start(m.front, m.get(80), false, 50*time.Millisecond, l.allowed)
	start(m.front, m.get(80).withMethod(http.MethodPost), false, 100*time.Millisecond, l.forbidden)
	start(m.other, m.get(80), false, 100*time.Millisecond, l.forbidden)
	l.waitForSuccesses(t)
	return l
}

// counts returns how many of the allowed requests failed, and how many were sent.
func (l *load) counts() (lost, sent int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for result, n := range l.allowed {
		sent += n
		if !strings.HasPrefix(result, "200") {
			lost += n
		}
	}
	return lost, sent
}

// waitForSuccesses waits until 100 more requests in a row have succeeded.
func (l *load) waitForSuccesses(t *testing.T) {
	t.Helper()
	lostBefore, sentBefore := l.counts()
	testutil.Within(t, applyTimeout, func() error {
		lost, sent := l.counts()
		if lost != lostBefore {
			lostBefore = lost
			sentBefore = sent
		}
		if sent < sentBefore+100 {
			return fmt.Errorf("%d of %d requests failed, want 100 successes in a row", lost, sent)
		}
		return nil
	})
}

// finish waits until requests succeed, stops the load, and fails the test if a
// forbidden request has succeeded.
func (l *load) finish(t *testing.T) (lost, sent int) {
	t.Helper()
	l.waitForSuccesses(t)
	l.stop()
	l.workers.Wait()
	t.Logf("allowed requests: %v; forbidden requests: %v", l.allowed, l.forbidden)
	for result, n := range l.forbidden {
		if strings.HasPrefix(result, "200") {
			t.Errorf("%d forbidden requests got %q, want a denial", n, result)
		}
	}
	if l.forbidden["403"] == 0 {
		t.Errorf("no forbidden request was denied: %v", l.forbidden)
	}
	return l.counts()
}
