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

// outcome is what a client got, and when.
type outcome struct {
	result  string
	elapsed time.Duration
}

// What clients get beside the status of an answer.
const (
	resultNothing      = "nothing"              // for as long as it waits
	resultClosed       = "a closed connection"  // of the connection, or of the tunnel
	resultEchoed       = "an echo"              // in a TCP session
	resultTruncated    = "a truncated response" // an answer that does not end as it should
	resultComplete     = "the whole response"   // a long answer, to the end
	resultDisconnected = "(disconnected)"       // a client that has gone gets nothing
)

// patience is how long clients wait.
const clientTimeout = 8 * time.Second

// soon is how long it may take until everything works again after a trouble.
const recoveryTimeout = 5 * time.Second

// works waits until a service answers.
func waitForService(clients *ztun.Pool, service string) error {
	return waitForServiceWithin(recoveryTimeout, clients, service)
}

func waitForServiceWithin(limit time.Duration, clients *ztun.Pool, service string) error {
	var o outcome
	for began := time.Now(); time.Since(began) < limit+
		machineLoad.maxDelaySince(began); time.Sleep(50 * time.Millisecond) {
		if o = sendRequest(clients, service, "/", recoveryTimeout); o.result == "200" {
			return nil
		}
	}
	return errors.New("when all is well again, a client of " + service + " gets " + o.result)
}

// worst asks a service again and again for some time, and returns what was not 200, or else took longest.
func worstOutcome(clients *ztun.Pool, service string, duration time.Duration) (slowest outcome) {
	for began := time.Now(); time.Since(began) < duration; time.Sleep(50 * time.Millisecond) {
		o := sendRequest(clients, service, "/", clientTimeout)
		if o.result != "200" {
			return o
		}
		if o.elapsed > slowest.elapsed {
			slowest = o
		}
	}
	return slowest
}

// ask makes one request in a tunnel of its own.
func sendRequest(clients *ztun.Pool, service, path string, timeout time.Duration) outcome {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	r, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+service+path, nil)
	if err != nil {
		panic(err) // a constant
	}
	if service == "tokens" {
		t, err := newJWT()
		if err != nil {
			panic(err) // its parts are constants
		}
		r.Header.Set("Authorization", "Bearer "+t)
	}
	client := ztun.NewHTTPClient(func(dial context.Context, authority string) (net.Conn, error) {
		c, err := clients.Connect(dial, authority)
		if err == nil { // who has waited for long enough gives the tunnel up
			context.AfterFunc(ctx, func() {
				if errors.Is(ctx.Err(), context.DeadlineExceeded) {
					c.(interface{ Reset(http2.ErrCode) }).Reset(http2.ErrCodeCancel)
				}
			})
		}
		return c, err
	}, serviceVIP(service), false)
	client.Timeout = 0 // ctx has it
	began := time.Now()
	result := classifyResponse(client.Do(r)) //nolint:bodyclose // answer does
	if ctx.Err() != nil {                    // it has not been cancelled yet
		result = resultNothing
	}
	if result == resultClosed && path == "/long" { // the reset has overtaken what had come of the answer
		result = resultTruncated
	}
	return outcome{result, time.Since(began)}
}

// answer reads an answer to its end and says what it is.
func classifyResponse(a *http.Response, err error) string {
	switch {
	case errors.Is(err, context.DeadlineExceeded):
		return resultNothing
	case err != nil:
		return resultClosed
	}
	defer func() { _ = a.Body.Close() }() // read, or broken off
	body, err := io.ReadAll(a.Body)
	switch ends := bytes.HasSuffix(body, []byte("\n")); {
	case a.StatusCode != http.StatusOK:
		return strconv.Itoa(a.StatusCode)
	case err != nil || !ends:
		return resultTruncated
	case len(body) > midBodyOffset:
		return resultComplete
	}
	return "200"
}
