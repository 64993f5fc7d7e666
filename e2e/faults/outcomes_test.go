package faults

import (
	"bytes"
	"context"
	"errors"
	"io"
	"net"
	"net/http"
	"strconv"
	"time"

	"golang.org/x/net/http2"

	"github.com/gowaypoint/gowaypoint/e2e/lab/ztun"
)

// A clientOutcome is the result that a client saw and how long the client
// waited for it.
type clientOutcome struct {
	statusCodeOrFailure string
	elapsed             time.Duration
}

// These are the results that a client can see other than an HTTP status code.
const (
	resultNoResponse   = "nothing"              // the client timed out
	resultClosed       = "a closed connection"  // the connection or the tunnel was closed
	resultEchoed       = "an echo"              // a TCP session echoed the data
	resultTruncated    = "a truncated response" // the response body was incomplete
	resultComplete     = "the whole response"   // a long response arrived in full
	resultDisconnected = "(disconnected)"       // the client itself disconnected
)

// clientTimeout is how long a client waits for a response.
const clientTimeout = 8 * time.Second

// recoveryTimeout is how long the waypoint may take to recover after a fault
// ends.
const recoveryTimeout = 5 * time.Second

// waitForService waits up to recoveryTimeout for service to respond with 200.
func waitForService(clients *ztun.Pool, service string) error {
	return waitForServiceWithin(recoveryTimeout, clients, service)
}

func waitForServiceWithin(limit time.Duration, clients *ztun.Pool, service string) error {
	var o clientOutcome
	for began := time.Now(); time.Since(began) < limit+
		machineLoadMonitor.maxDelaySince(began); time.Sleep(50 * time.Millisecond) {
		if o = sendRequest(clients, service, "/", recoveryTimeout); o.statusCodeOrFailure == "200" {
			return nil
		}
	}
	return errors.New("after the fault, a client of " + service + " got " + o.statusCodeOrFailure + ", want 200")
}

// sendRequestsAndReturnWorstResult sends requests to service for the given
// duration. It returns the first outcome that is not a 200, or otherwise the
// slowest outcome.
func sendRequestsAndReturnWorstResult(
	clients *ztun.Pool, service string, duration time.Duration,
) (slowest clientOutcome) {
	for began := time.Now(); time.Since(began) < duration; time.Sleep(50 * time.Millisecond) {
		o := sendRequest(clients, service, "/", clientTimeout)
		if o.statusCodeOrFailure != "200" {
			return o
		}
		if o.elapsed > slowest.elapsed {
			slowest = o
		}
	}
	return slowest
}

// sendRequest sends one GET request for path to service in a new tunnel and
// returns the outcome.
func sendRequest(clients *ztun.Pool, service, path string, timeout time.Duration) clientOutcome {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	r, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+service+path, nil)
	if err != nil {
		panic(err) // the URL is built from constants
	}
	if service == "tokens" {
		t, err := newJWT()
		if err != nil {
			panic(err) // the token is built from constants
		}
		r.Header.Set("Authorization", "Bearer "+t)
	}
	client := ztun.NewHTTPClient(func(dial context.Context, authority string) (net.Conn, error) {
		c, err := clients.Connect(dial, authority)
		if err == nil { // reset the tunnel when the client times out
			context.AfterFunc(ctx, func() {
				if errors.Is(ctx.Err(), context.DeadlineExceeded) {
					c.(interface{ Reset(http2.ErrCode) }).Reset(http2.ErrCodeCancel)
				}
			})
		}
		return c, err
	}, serviceVIP(service), false)
	client.Timeout = 0 // ctx carries the timeout
	began := time.Now()
	result := classifyResponse(client.Do(r)) //nolint:bodyclose // classifyResponse closes the body
	if ctx.Err() != nil {                    // not canceled yet, so this is the timeout
		result = resultNoResponse
	}
	if result == resultClosed && path == "/long" { // the reset overtook the partial response
		result = resultTruncated
	}
	return clientOutcome{result, time.Since(began)}
}

// classifyResponse reads and closes the body of a. It returns the status code
// as a string, or one of the result constants.
func classifyResponse(a *http.Response, err error) string {
	switch {
	case errors.Is(err, context.DeadlineExceeded):
		return resultNoResponse
	case err != nil:
		return resultClosed
	}
	defer func() { _ = a.Body.Close() }() // the body was read or aborted
	body, err := io.ReadAll(a.Body)
	ends := bytes.HasSuffix(body, []byte("\n"))
	switch {
	case a.StatusCode != http.StatusOK:
		return strconv.Itoa(a.StatusCode)
	case err != nil || !ends:
		return resultTruncated
	case len(body) > bytesRelayedBeforeBodyFault:
		return resultComplete
	}
	return "200"
}
