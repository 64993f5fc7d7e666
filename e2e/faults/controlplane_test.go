package faults

import (
	"encoding/json"
	"maps"
	"strings"
	"testing"
	"time"

	endpointv3 "github.com/envoyproxy/go-control-plane/envoy/config/endpoint/v3"
	discoveryv3 "github.com/envoyproxy/go-control-plane/envoy/service/discovery/v3"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/types/known/anypb"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

func init() {
	maps.Copy(faultSuitesByDependency, map[string]dependencyFaultSuite{
		"istiod": {scenariosByFaultTiming: map[string]faultScenario{
			"configuration": runConfigPushScenario,
			"first configuration": startupFaultScenario(meshOptions{},
				func(tm *faultTestMesh) *faultRelay { return tm.istiodRelay }),
		}},
		"CA": {
			meshOptions: shortLivedCertOptions,
			scenariosByFaultTiming: map[string]faultScenario{
				"certificate": runCertRenewalScenario,
				"first certificate": startupFaultScenario(shortLivedCertOptions,
					func(s *faultTestMesh) *faultRelay { return s.caRelay }),
			},
		},
		"JWKS": {scenariosByFaultTiming: map[string]faultScenario{"first keys": runFirstJWKSFetchScenario}},
	})
}

// controlPlaneFaultDuration is the minimum duration of a fault in istiod or its
// CA. The waypoint retries more than once in that time.
const controlPlaneFaultDuration = 2 * time.Second

// keepaliveDetectionTime is how long the waypoint takes to detect an
// unresponsive istiod. It sends a keepalive after 30 s and waits 10 s for the
// reply.
const keepaliveDetectionTime = 40 * time.Second

// certRenewalTime is the age at which a certificate issued with
// shortLivedCertOptions is renewed, which is one fifth of its lifetime.
const certRenewalTime = 4 * time.Second

// shortLivedCertOptions configures a waypoint whose certificates expire within
// seconds.
var shortLivedCertOptions = meshOptions{
	useCA: true,
	env:   []string{"SECRET_TTL=" + (5 * certRenewalTime).String(), "SECRET_GRACE_PERIOD_RATIO=0.8"},
}

// runConfigPushScenario injects a fault into the connection to istiod while
// istiod pushes a change that restores a service's endpoint. Clients of other
// services must not be affected, and the change must become active soon after
// the fault ends.
//
// With faultUnresponsive, the scenario simulates a host that has disappeared,
// which only keepalives can detect.
func runConfigPushScenario(t *testing.T, _ *faultTestMesh, fault string) clientOutcome {
	t.Helper()
	tm := startFaultTestMesh(t, meshOptions{pods: []string{"pod", "neighbour"}})
	without, with := tm.endpointResources("pod")
	_, err := tm.controlPlane.Push([]*discoveryv3.Resource{without})
	testutil.NoError(t, err)
	for began := time.Now(); sendRequest(tm.clientPool, "pod", "/",
		recoveryTimeout).statusCodeOrFailure != "503"; time.Sleep(20 * time.Millisecond) {
		if time.Since(began) > recoveryTimeout+machineLoadMonitor.maxDelaySince(began) {
			t.Fatal("a Service without endpoints still responds successfully, want an error")
		}
	}
	applyTimeout := recoveryTimeout
	switch fault {
	case faultRefused:
		testutil.NoError(t, tm.istiodRelay.startFault(fault, faultOnConnect))
		tm.controlPlane.StoreWithoutPush(with)
	case faultUnresponsive:
		tm.istiodRelay.blackholeConns()
		_, err = tm.controlPlane.Push([]*discoveryv3.Resource{with})
		testutil.NoError(t, err)
		applyTimeout = keepaliveDetectionTime + recoveryTimeout
	default:
		testutil.NoError(t, tm.istiodRelay.startFault(fault, faultOnNextData))
		_, err = tm.controlPlane.Push([]*discoveryv3.Resource{with})
		testutil.NoError(t, err)
	}
	o := sendRequestsAndReturnWorstResult(tm.clientPool, "neighbour", controlPlaneFaultDuration)
	testutil.NoError(t, tm.istiodRelay.endFault())
	testutil.NoError(t, waitForServiceWithin(applyTimeout, tm.clientPool, "pod"))
	return o
}

// endpointResources returns two versions of the endpoint resource for the
// service of pod: one without endpoints and one with the pod.
func (tm *faultTestMesh) endpointResources(pod string) (without, with *discoveryv3.Resource) {
	tm.t.Helper()
	for _, o := range tm.resources.Endpoints {
		name, _ := o["cluster_name"].(string)
		if !strings.Contains(name, "|"+pod+".") {
			continue
		}
		text, err := json.Marshal(o)
		testutil.NoError(tm.t, err)
		full := &anypb.Any{}
		testutil.NoError(tm.t, protojson.Unmarshal(text, full))
		none, err := anypb.New(&endpointv3.ClusterLoadAssignment{ClusterName: name})
		testutil.NoError(tm.t, err)
		return &discoveryv3.Resource{Name: name, Resource: none}, &discoveryv3.Resource{Name: name, Resource: full}
	}
	tm.t.Fatalf("the configuration has no endpoints for %s", pod)
	return nil, nil
}

// runCertRenewalScenario injects a fault into the connection to the CA while
// the waypoint's certificate is due for renewal. New clients must be served
// with the old certificate, and must see a new certificate soon after the fault
// ends.
func runCertRenewalScenario(t *testing.T, tm *faultTestMesh, fault string) clientOutcome {
	t.Helper()
	serial := func() (string, clientOutcome) {
		c := tm.newClient("client", tm.waypointAddr)
		defer c.Close()
		o := sendRequest(c, "neighbour", "/", clientTimeout)
		if c.PeerCertificate() == nil {
			return "", o
		}
		return c.PeerCertificate().SerialNumber.String(), o
	}
	when := faultOnNextData
	if fault == faultRefused || fault == faultUnresponsive {
		when = faultOnConnect
	}
	testutil.NoError(t, tm.caRelay.startFault(fault, when))
	last, all := "", clientOutcome{}
	for began := time.Now(); time.Since(began) < certRenewalTime+
		controlPlaneFaultDuration/2; time.Sleep(100 * time.Millisecond) {
		now, o := serial()
		if o.statusCodeOrFailure != "200" || o.elapsed > all.elapsed {
			all = o
		}
		last = now
	}
	testutil.NoError(t, tm.caRelay.endFault())
	for began := time.Now(); ; time.Sleep(100 * time.Millisecond) {
		if now, o := serial(); now != last && o.statusCodeOrFailure == "200" {
			return all
		}
		if time.Since(began) > certRenewalTime+recoveryTimeout+machineLoadMonitor.maxDelaySince(began) {
			t.Error("timed out waiting for a renewed certificate")
			return all
		}
	}
}

// startupFaultScenario returns a test scenario that starts a new waypoint while
// its connection to a peer, such as istiod, has a network fault. The function
// selectRelay returns the relay in front of that peer. The elapsed time of the
// outcome is measured from the end of the fault.
func startupFaultScenario(o meshOptions, selectRelay func(*faultTestMesh) *faultRelay) faultScenario {
	return func(t *testing.T, _ *faultTestMesh, fault string) clientOutcome {
		t.Helper()
		o := o // copy for this run
		var faultEnd time.Time
		o.pods = []string{"neighbour"}
		o.beforeStart = func(tm *faultTestMesh) {
			r, when := selectRelay(tm), faultOnNextData
			if fault == faultRefused || fault == faultUnresponsive {
				when = faultOnConnect
			}
			testutil.NoError(t, r.startFault(fault, when))
			faultEnd = time.Now().Add(controlPlaneFaultDuration)
			time.AfterFunc(controlPlaneFaultDuration, func() {
				if err := r.endFault(); err != nil {
					t.Error(err)
				}
			})
		}
		fresh := startFaultTestMesh(t, o)
		result := sendRequest(fresh.clientPool, "neighbour", "/", clientTimeout).statusCodeOrFailure
		return clientOutcome{result, max(time.Since(faultEnd), 0)}
	}
}

// runFirstJWKSFetchScenario injects a fault into the JWKS endpoint before the
// waypoint has fetched any keys.
func runFirstJWKSFetchScenario(t *testing.T, _ *faultTestMesh, fault string) clientOutcome {
	t.Helper()
	fresh := startFaultTestMesh(t, meshOptions{pods: []string{"tokens", "keys"}})
	return podFaultScenario("keys", "tokens", "/", faultOnNextData)(t, fresh, fault)
}
