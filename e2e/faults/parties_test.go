package faults

import (
	"errors"
	"io"
	"net"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// try makes trouble of one kind in one place, sends a client and tells what that got. When it returns the trouble is over, and everything works again.
type scenario func(t *testing.T, s *testEnv, fault string) outcome

// party is somebody whom the waypoint waits for.
type party struct {
	envOptions
	scenarios map[string]scenario
	// inTurn tells that trouble in one place would disturb the others.
	sequential bool
}

// parties are those of cells.md.
var parties = map[string]party{
	"endpoint": {envOptions: envOptions{pods: []string{"pod", "asked", "limited", "long", "session"}},
		scenarios: map[string]scenario{
			"connection":    podFaultScenario("pod", "pod", "/", onConnect),
			"response":      runResponseScenario,
			"response body": podFaultScenario("long", "long", "/long", midBody),
			"TCP session":   runTCPSessionScenario,
		}},
	"endpoint outside of the mesh": {envOptions: envOptions{pods: []string{"bare", "asked-bare", "long-bare"}},
		scenarios: map[string]scenario{
			"connection":    podFaultScenario("bare", "bare", "/", onConnect),
			"response":      podFaultScenario("asked-bare", "asked-bare", "/", onNextData),
			"response body": podFaultScenario("long-bare", "long-bare", "/long", midBody),
		}},
	"authorization service": {
		envOptions: envOptions{pods: []string{"asks-grpc", "authz-grpc", "asks-http", "authz-http"}},
		scenarios: map[string]scenario{
			"check over gRPC": podFaultScenario("authz-grpc", "asks-grpc", "/", onNextData),
			"check over HTTP": podFaultScenario("authz-http", "asks-http", "/", onNextData),
		},
	},
	"collector": {envOptions: envOptions{
		pods: []string{"traced-zipkin", "zipkin", "traced-otlp", "otlp", "logged", "log-service"},
	}, scenarios: map[string]scenario{
		"spans, to Zipkin": collectorScenario("zipkin", "traced-zipkin"),
		"spans, over OTLP": collectorScenario("otlp", "traced-otlp"),
		"access logs":      collectorScenario("log-service", "logged"),
	}},
}

// at makes trouble with one pod while a client asks a service. Who refuses does so when the waypoint connects.
func podFaultScenario(pod, service, path string, when faultTiming) scenario {
	return func(t *testing.T, s *testEnv, fault string) outcome {
		t.Helper()
		r := s.podRelays[pod]
		if fault == faultRefused {
			testutil.NoError(t, r.startFault(fault, onConnect))
		} else {
			testutil.NoError(t, r.startFault(fault, when))
		}
		o := sendRequest(s.clients, service, path, clientTimeout)
		testutil.NoError(t, r.endFault())
		testutil.NoError(t, waitForService(s.clients, service))
		return o
	}
}

// reports makes trouble with a collector while a service's requests are reported to it, a second after they were made.
func collectorScenario(pod, service string) scenario {
	return func(t *testing.T, s *testEnv, fault string) outcome {
		t.Helper()
		r := s.podRelays[pod]
		if fault == faultRefused {
			testutil.NoError(t, r.startFault(fault, onConnect))
		} else {
			testutil.NoError(t, r.startFault(fault, onNextData))
		}
		o := worstOutcome(s.clients, service, faultDuration)
		testutil.NoError(t, r.endFault())
		testutil.NoError(t, waitForService(s.clients, service))
		return o
	}
}

// inTime is about answers. Whoever is silent has a service whose route gives two seconds for an answer.
func runResponseScenario(t *testing.T, s *testEnv, fault string) outcome {
	t.Helper()
	service := "asked"
	if fault == faultSilence {
		service = "limited"
	}
	return podFaultScenario(service, service, "/", onNextData)(t, s, fault)
}

// session makes trouble in a TCP session that is open, or, where nobody listens, in one that is to be opened.
func runTCPSessionScenario(t *testing.T, s *testEnv, fault string) outcome {
	t.Helper()
	r := s.podRelays["session"]
	if fault == faultRefused {
		testutil.NoError(t, r.startFault(fault, onConnect))
	}
	c, err := s.clients.Connect(t.Context(), serviceVIP("session"))
	testutil.NoError(t, err)
	if fault != faultRefused {
		if o := sendAndAwaitEcho(c, "hello"); o.result != resultEchoed {
			t.Errorf("before the trouble a client gets %s", o.result)
		}
		testutil.NoError(t, r.startFault(fault, onNextData))
	}
	o := sendAndAwaitEcho(c, "is anybody there?")
	_ = c.Close() // whatever came of it
	testutil.NoError(t, r.endFault())
	testutil.NoError(t, s.waitForTCPSession())
	return o
}

// carriesSessions waits until a TCP session works.
func (s *testEnv) waitForTCPSession() error {
	var result string
	for began := time.Now(); time.Since(began) < recoveryTimeout; time.Sleep(50 * time.Millisecond) {
		c, err := s.clients.Connect(s.t.Context(), serviceVIP("session"))
		if err != nil {
			return err
		}
		result = sendAndAwaitEcho(c, "hello").result
		_ = c.Close() // whatever came of it
		if result == resultEchoed {
			return nil
		}
	}
	return errors.New("when all is well again, a session gets " + result)
}

// say writes something into a session and waits for the echo.
func sendAndAwaitEcho(c net.Conn, text string) outcome {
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
		return outcome{result, time.Since(began)}
	case <-time.After(clientTimeout):
		return outcome{resultNothing, time.Since(began)}
	}
}
