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
	gets  string
	after time.Duration
}

// What clients get beside the status of an answer.
const (
	nothing = "nothing"              // for as long as it waits
	closed  = "a closed connection"  // of the connection, or of the tunnel
	echoed  = "an echo"              // in a TCP session
	partly  = "a truncated response" // an answer that does not end as it should
	whole   = "the whole response"   // a long answer, to the end
	untold  = "(disconnected)"       // a client that has gone gets nothing
)

// patience is how long clients wait.
const patience = 8 * time.Second

// soon is how long it may take until everything works again after a trouble.
const soon = 5 * time.Second

// works waits until a service answers.
func works(clients *ztun.Pool, service string) error { return worksWithin(soon, clients, service) }

func worksWithin(limit time.Duration, clients *ztun.Pool, service string) error {
	var o outcome
	for began := time.Now(); time.Since(began) < limit+machine.busy(began); time.Sleep(50 * time.Millisecond) {
		if o = ask(clients, service, "/", soon); o.gets == "200" {
			return nil
		}
	}
	return errors.New("when all is well again, a client of " + service + " gets " + o.gets)
}

// worst asks a service again and again for some time, and returns what was not 200, or else took longest.
func worst(clients *ztun.Pool, service string, lasts time.Duration) (all outcome) {
	for began := time.Now(); time.Since(began) < lasts; time.Sleep(50 * time.Millisecond) {
		o := ask(clients, service, "/", patience)
		if o.gets != "200" {
			return o
		}
		if o.after > all.after {
			all = o
		}
	}
	return all
}

// ask makes one request in a tunnel of its own.
func ask(clients *ztun.Pool, service, path string, patience time.Duration) outcome {
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	r, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+service+path, nil)
	if err != nil {
		panic(err) // a constant
	}
	if service == "tokens" {
		t, err := token()
		if err != nil {
			panic(err) // its parts are constants
		}
		r.Header.Set("Authorization", "Bearer "+t)
	}
	client := ztun.Client(func(dial context.Context, authority string) (net.Conn, error) {
		c, err := clients.Connect(dial, authority)
		if err == nil { // who has waited for long enough gives the tunnel up
			context.AfterFunc(ctx, func() {
				if errors.Is(ctx.Err(), context.DeadlineExceeded) {
					c.(interface{ Reset(http2.ErrCode) }).Reset(http2.ErrCodeCancel)
				}
			})
		}
		return c, err
	}, vip(service), false)
	client.Timeout = 0 // ctx has it
	began := time.Now()
	gets := answer(client.Do(r)) //nolint:bodyclose // answer does
	if ctx.Err() != nil {        // it has not been cancelled yet
		gets = nothing
	}
	if gets == closed && path == "/long" { // the reset has overtaken what had come of the answer
		gets = partly
	}
	return outcome{gets, time.Since(began)}
}

// answer reads an answer to its end and says what it is.
func answer(a *http.Response, err error) string {
	switch {
	case errors.Is(err, context.DeadlineExceeded):
		return nothing
	case err != nil:
		return closed
	}
	defer func() { _ = a.Body.Close() }() // read, or broken off
	body, err := io.ReadAll(a.Body)
	switch ends := bytes.HasSuffix(body, []byte("\n")); {
	case a.StatusCode != http.StatusOK:
		return strconv.Itoa(a.StatusCode)
	case err != nil || !ends:
		return partly
	case len(body) > amid:
		return whole
	}
	return "200"
}
