package faults

import (
	"bufio"
	"io"
	"net"
	"net/http"
	"testing"
	"time"

	"golang.org/x/net/http2"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

func init() {
	faultSuitesByDependency["client"] = dependencyFaultSuite{scenariosByFaultTiming: map[string]faultScenario{
		"TLS handshake": clientConnScenario(faultOnConnect),
		"connection":    clientConnScenario(faultOnNextData),
		"request headers": newFailMidRequestScenario("GET / HTTP/1.1\r\nHost: neighbour\r\nX: ", "y\r\n\r\n",
			"y\x00\r\n\r\n"),
		"request body": newFailMidRequestScenario("POST / HTTP/1.1\r\nHost: "+
			"neighbour\r\nTransfer-Encoding: chunked\r\n\r\n3\r\nabc\r\n", "0\r\n\r\n", "zz\r\n"),
		"reading a large response": runResponseReadScenario,
	}}
}

// clientConnScenario returns a test scenario that injects a network fault
// between a client's ztunnel and the waypoint. The timing selects whether the
// fault occurs on connect or during the second request.
func clientConnScenario(timing faultInjectionPhase) faultScenario {
	return func(t *testing.T, tm *faultTestMesh, fault string) clientOutcome {
		t.Helper()
		r := tm.startLocalRelay(tcpDialer(tm.waypointAddr))
		r.sitsBetweenClientAndWaypoint.Store(true)
		defer r.close()
		clients := tm.newClient("client", r.addr)
		defer clients.Close()
		if timing == faultOnNextData {
			testutil.NoError(t, waitForService(clients, "neighbour"))
		}
		testutil.NoError(t, r.startFault(fault, timing))
		o := sendRequest(clients, "neighbour", "/", 4*clientTimeout)
		testutil.NoError(t, r.endFault())
		clients.StopReusingConns()
		testutil.NoError(t, waitForService(clients, "neighbour"))
		return o
	}
}

// newFailMidRequestScenario returns a test scenario in which the client sends
// the start of a request, prefix, and then misbehaves. Depending on the fault
// under test, the client does one of the following:
//   - It stops sending.
//   - It sends the remainder of the request, rest, very slowly.
//   - It sends the malformed bytes in invalid.
func newFailMidRequestScenario(prefix, rest, invalid string) faultScenario {
	return func(t *testing.T, tm *faultTestMesh, fault string) clientOutcome {
		t.Helper()
		c, err := tm.clientPool.Connect(t.Context(), serviceVIP("neighbour"))
		testutil.NoError(t, err)
		defer func() { _ = c.Close() }() // the tunnel may already be closed
		_, err = io.WriteString(c, prefix)
		testutil.NoError(t, err)
		time.Sleep(100 * time.Millisecond) // let the prefix reach the waypoint
		switch fault {
		case faultReset:
			c.(interface{ Reset(http2.ErrCode) }).Reset(http2.ErrCodeCancel)
			return clientOutcome{statusCodeOrFailure: resultDisconnected}
		case faultClose:
			testutil.NoError(t, c.(interface{ CloseWrite() error }).CloseWrite())
		case faultSlow:
			for i := range rest {
				_, err = io.WriteString(c, rest[i:i+1])
				testutil.NoError(t, err)
				time.Sleep(50 * time.Millisecond)
			}
		case faultGarbageData:
			_, err = io.WriteString(c, invalid)
			testutil.NoError(t, err)
		}
		return awaitResponse(c, 3*time.Second)
	}
}

// awaitResponse waits up to timeout for a response on the tunnel c.
func awaitResponse(c net.Conn, timeout time.Duration) clientOutcome {
	began, got := time.Now(), make(chan string, 1)
	go func() {
		//nolint:bodyclose // classifyResponse closes the body
		got <- classifyResponse(http.ReadResponse(bufio.NewReader(c), nil))
	}()
	select {
	case result := <-got:
		return clientOutcome{result, time.Since(began)}
	case <-time.After(timeout):
		return clientOutcome{resultNoResponse, time.Since(began)}
	}
}

// runResponseReadScenario requests a long response and injects a fault while
// the client reads it. If the client stops reading, the response is larger than
// all buffers on the path.
func runResponseReadScenario(t *testing.T, tm *faultTestMesh, fault string) clientOutcome {
	t.Helper()
	c, err := tm.clientPool.Connect(t.Context(), serviceVIP("neighbour"))
	testutil.NoError(t, err)
	defer func() { _ = c.Close() }() // the tunnel may already be closed
	path := "/huge"
	if fault != faultUnresponsive {
		path = "/long"
	}
	_, err = io.WriteString(c, "GET "+path+" HTTP/1.1\r\nHost: neighbour\r\n\r\n")
	testutil.NoError(t, err)
	switch fault {
	case faultReset:
		c.(interface{ Reset(http2.ErrCode) }).Reset(http2.ErrCodeCancel)
		return clientOutcome{statusCodeOrFailure: resultDisconnected}
	case faultClose:
		testutil.NoError(t, c.(interface{ CloseWrite() error }).CloseWrite())
	case faultUnresponsive:
		time.Sleep(2 * time.Second)
	case faultSlow:
		b := bufio.NewReaderSize(slowReader{c}, 1<<20)
		began := time.Now()
		result := classifyResponse(http.ReadResponse(b, nil)) //nolint:bodyclose // classifyResponse closes the body
		return clientOutcome{result, time.Since(began)}
	}
	return awaitResponse(c, 3*clientTimeout)
}

// A slowReader is a connection that reads about 100 KiB per second.
type slowReader struct{ net.Conn }

func (s slowReader) Read(b []byte) (int, error) {
	time.Sleep(10 * time.Millisecond)
	return s.Conn.Read(b[:min(len(b), 1<<10)])
}
