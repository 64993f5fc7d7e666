package faults

import (
	"errors"
	"io"
	"net"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// A faultScenario is a test that injects the named fault at a particular
// moment, such as while the waypoint connects to an endpoint. It runs a client
// and returns the result that the client saw. When it returns, the fault has
// ended and the waypoint has recovered.
type faultScenario func(t *testing.T, s *faultTestMesh, fault string) clientOutcome

// A dependencyFaultSuite is something that the waypoint waits for and that the
// tests make fail, such as an endpoint or istiod. It has one test scenario for
// each moment at which the fault can occur, such as on connect or during the
// response.
type dependencyFaultSuite struct {
	meshOptions
	scenariosByFaultTiming map[string]faultScenario
	// mustRunSequentially is true if the scenarios cannot run in parallel,
	// because a fault in one would disturb the others.
	mustRunSequentially bool
}

// faultSuitesByDependency maps the name of each peer or resource in cells.md,
// such as an endpoint, to the test scenarios that inject faults into it.
var faultSuitesByDependency = map[string]dependencyFaultSuite{
	"endpoint": {meshOptions: meshOptions{pods: []string{"pod", "asked", "limited", "long", "session"}},
		scenariosByFaultTiming: map[string]faultScenario{
			"connection":    podFaultScenario("pod", "pod", "/", faultOnConnect),
			"response":      runResponseScenario,
			"response body": podFaultScenario("long", "long", "/long", faultMidBody),
			"TCP session":   runTCPSessionScenario,
		}},
	"endpoint outside of the mesh": {meshOptions: meshOptions{pods: []string{"bare", "asked-bare", "long-bare"}},
		scenariosByFaultTiming: map[string]faultScenario{
			"connection":    podFaultScenario("bare", "bare", "/", faultOnConnect),
			"response":      podFaultScenario("asked-bare", "asked-bare", "/", faultOnNextData),
			"response body": podFaultScenario("long-bare", "long-bare", "/long", faultMidBody),
		}},
	"authorization service": {
		meshOptions: meshOptions{pods: []string{"asks-grpc", "authz-grpc", "asks-http", "authz-http"}},
		scenariosByFaultTiming: map[string]faultScenario{
			"check over gRPC": podFaultScenario("authz-grpc", "asks-grpc", "/", faultOnNextData),
			"check over HTTP": podFaultScenario("authz-http", "asks-http", "/", faultOnNextData),
		},
	},
	"collector": {
		meshOptions: meshOptions{
			pods: []string{"traced-zipkin", "zipkin", "traced-otlp", "otlp", "logged", "log-service"},
		},
		scenariosByFaultTiming: map[string]faultScenario{
			"spans, to Zipkin": collectorScenario("zipkin", "traced-zipkin"),
			"spans, over OTLP": collectorScenario("otlp", "traced-otlp"),
			"access logs":      collectorScenario("log-service", "logged"),
		},
	},
}

// podFaultScenario returns a test scenario that injects a fault into the
// waypoint's connection to the named pod while a client requests path from
// service. The fault occurs at the given timing, except that "connection
// refused" always occurs on connect.
func podFaultScenario(pod, service, path string, timing faultInjectionPhase) faultScenario {
	return func(t *testing.T, tm *faultTestMesh, fault string) clientOutcome {
		t.Helper()
		r := tm.podRelays[pod]
		if fault == faultRefused {
			testutil.NoError(t, r.startFault(fault, faultOnConnect))
		} else {
			testutil.NoError(t, r.startFault(fault, timing))
		}
		o := sendRequest(tm.clientPool, service, path, clientTimeout)
		testutil.NoError(t, r.endFault())
		testutil.NoError(t, waitForService(tm.clientPool, service))
		return o
	}
}

// collectorScenario returns a scenario that injects a fault into the collector
// pod while clients send requests to service. The waypoint reports each request
// to the collector about a second later.
func collectorScenario(pod, service string) faultScenario {
	return func(t *testing.T, tm *faultTestMesh, fault string) clientOutcome {
		t.Helper()
		r := tm.podRelays[pod]
		if fault == faultRefused {
			testutil.NoError(t, r.startFault(fault, faultOnConnect))
		} else {
			testutil.NoError(t, r.startFault(fault, faultOnNextData))
		}
		o := sendRequestsAndReturnWorstResult(tm.clientPool, service, controlPlaneFaultDuration)
		testutil.NoError(t, r.endFault())
		testutil.NoError(t, waitForService(tm.clientPool, service))
		return o
	}
}

// runResponseScenario injects a fault in place of an endpoint's response. If
// the fault is that the endpoint never responds, it uses a service with a route
// timeout of two seconds.
func runResponseScenario(t *testing.T, tm *faultTestMesh, fault string) clientOutcome {
	t.Helper()
	service := "asked"
	if fault == faultUnresponsive {
		service = "limited"
	}
	return podFaultScenario(service, service, "/", faultOnNextData)(t, tm, fault)
}

// runTCPSessionScenario injects a fault into an open TCP session. For
// "connection refused", it injects the fault before the session is opened.
func runTCPSessionScenario(t *testing.T, tm *faultTestMesh, fault string) clientOutcome {
	t.Helper()
	r := tm.podRelays["session"]
	if fault == faultRefused {
		testutil.NoError(t, r.startFault(fault, faultOnConnect))
	}
	c, err := tm.clientPool.Connect(t.Context(), serviceVIP("session"))
	testutil.NoError(t, err)
	if fault != faultRefused {
		if o := sendAndAwaitEcho(c, "hello"); o.statusCodeOrFailure != resultEchoed {
			t.Errorf("echo before the fault = %s, want success", o.statusCodeOrFailure)
		}
		testutil.NoError(t, r.startFault(fault, faultOnNextData))
	}
	o := sendAndAwaitEcho(c, "is anybody there?")
	_ = c.Close() // the outcome is already known
	testutil.NoError(t, r.endFault())
	testutil.NoError(t, tm.waitForTCPSession())
	return o
}

// waitForTCPSession waits up to recoveryTimeout for a new TCP session to echo
// data.
func (tm *faultTestMesh) waitForTCPSession() error {
	var result string
	for began := time.Now(); time.Since(began) < recoveryTimeout+
		machineLoadMonitor.maxDelaySince(began); time.Sleep(50 * time.Millisecond) {
		c, err := tm.clientPool.Connect(tm.t.Context(), serviceVIP("session"))
		if err != nil {
			return err
		}
		result = sendAndAwaitEcho(c, "hello").statusCodeOrFailure
		_ = c.Close() // the outcome is already known
		if result == resultEchoed {
			return nil
		}
	}
	return errors.New("after the fault, a session got " + result + ", want " + resultEchoed)
}

// sendAndAwaitEcho writes text to the TCP session c and waits for the echo.
func sendAndAwaitEcho(c net.Conn, text string) clientOutcome {
	began, got := time.Now(), make(chan string, 1)
	go func() {
		_, err := io.WriteString(c, text)
		if err == nil {
			_, err = io.ReadFull(c, make([]byte, len(text)))
		}
		if err == nil {
			got <- resultEchoed
		} else {
			got <- resultClosed
		}
	}()
	select {
	case result := <-got:
		return clientOutcome{result, time.Since(began)}
	case <-time.After(clientTimeout):
		return clientOutcome{resultNoResponse, time.Since(began)}
	}
}
