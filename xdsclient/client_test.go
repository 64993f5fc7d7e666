package xdsclient

import (
	"crypto/x509"
	"fmt"
	"strings"
	"testing"
	"time"
	"unicode/utf8"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	discoveryv3 "github.com/envoyproxy/go-control-plane/envoy/service/discovery/v3"
	"google.golang.org/protobuf/types/known/anypb"
)

func TestNewRejectsInvalidConfig(t *testing.T) {
	good := Config{
		Target:  "istiod:15012",
		Node:    &corev3.Node{Id: "n"},
		RootCAs: func() (*x509.CertPool, error) { return x509.NewCertPool(), nil },
	}
	if _, err := New(good, &recordingHandler{}); err != nil {
		t.Fatal(err)
	}
	for want, spoil := range map[string]func(*Config){
		"Target": func(c *Config) { c.Target = "istiod" }, "Node.id": func(c *Config) { c.Node = nil },
		"RootCAs": func(c *Config) { c.RootCAs = nil },
	} {
		cfg := good
		spoil(&cfg)
		if _, err := New(cfg, &recordingHandler{}); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("error %v does not name %s", err, want)
		}
	}
	if _, err := New(good, nil); err == nil {
		t.Error("New() with a nil handler succeeded, want an error")
	}
}

func TestBackoffDelayRange(t *testing.T) {
	b := Backoff{}.withDefaults()
	for n, whole := range []time.Duration{
		500 * time.Millisecond, time.Second, 2 * time.Second, 4 * time.Second, 8 * time.Second, 16 * time.Second,
		30 * time.Second, 30 * time.Second,
	} {
		if low, high := b.delay(n, 0), b.delay(n, 1); low != whole/2 || high != whole {
			t.Errorf("wait(%d) is in [%v, %v], want [%v, %v]", n, low, high, whole/2, whole)
		}
	}
	if got := b.delay(1<<30, 0); got != b.Max/2 {
		t.Errorf("delay() after many attempts = %v, want %v", got, b.Max/2)
	}
	if got := (Backoff{Initial: time.Minute}).withDefaults().Max; got != time.Minute {
		t.Errorf("Max below Initial = %v, want it raised to 1m", got)
	}
}

// TestReconnectsAreSpreadAfterOutage verifies that 1,000 clients do not all
// reconnect at the same moment after a five-minute istiod outage. Clients
// without any configuration must reconnect within two seconds. Clients that
// have a configuration must reconnect within thirty seconds, at a rate below
// istiod's rate limit.
func TestReconnectsAreSpreadAfterOutage(t *testing.T) {
	const clients, outage = 1000, 5 * time.Minute
	for name, c := range map[string]struct {
		backoff                Backoff
		latest                 time.Duration
		maxPerSlot, slotMillis int // limit on reconnects per time slot
	}{
		"waiting": {Backoff{}.withDefaults().cappedForStartup(), 2 * time.Second, 200, 100},
		"serving": {Backoff{}.withDefaults(), 30 * time.Second, 100, 1000},
	} {
		slots := map[time.Duration]int{}
		for range clients {
			at := time.Duration(0)
			for n := 0; at < outage; n++ {
				at += c.backoff.randomDelay(n)
			}
			if late := at - outage; late > c.latest {
				t.Errorf("%s: a client reconnected after %v, want within %v", name, late, c.latest)
			}
			slots[(at-outage)/(time.Duration(c.slotMillis)*time.Millisecond)]++
		}
		for at, n := range slots {
			if n > c.maxPerSlot {
				t.Errorf("%s: %d of %d clients reconnect in the %d ms slot %d, want at most %v",
					name, n, clients, c.slotMillis, at, c.maxPerSlot)
			}
		}
	}
}

// TestErrorDetailIsBounded verifies that a NACK is always small enough to send
// and is valid UTF-8, whatever the rejections contain.
func TestErrorDetailIsBounded(t *testing.T) {
	var many []Rejection
	for i := range 10_000 {
		many = append(many, Rejection{Name: fmt.Sprint("r", i), Field: "f", Reason: "\xff" + strings.Repeat("ä", 1000)})
	}
	got := errorDetail(TypeListener, many).GetMessage()
	if len(got) > maxErrorDetailBytes+100 || !utf8.ValidString(got) {
		t.Errorf("errorDetail() = %d bytes with valid UTF-8 = %v, want valid and about %v at most",
			len(got), utf8.ValidString(got), maxErrorDetailBytes)
	}
	if !strings.HasPrefix(got, "Error adding/updating listener(s) r0: f: ") || !strings.HasSuffix(got, " more") {
		t.Errorf("errorDetail() = %q … %q, want it to start with listener r0 and end with a count of the rest",
			got[:60], got[len(got)-20:])
	}
	if got := errorDetail("type.googleapis.com/a.b.Thing",
		[]Rejection{{Name: "x", Reason: "bad"}}).GetMessage(); got != "Error adding/updating Thing(s) x: bad" {
		t.Errorf(`errorDetail() = %q, want "Error adding/updating Thing(s) x: bad"`, got)
	}
}

// clusterResponse returns a response that contains n clusters of 500 bytes
// each.
func clusterResponse(n int) *discoveryv3.DeltaDiscoveryResponse {
	resp := &discoveryv3.DeltaDiscoveryResponse{TypeUrl: TypeCluster, Nonce: "n"}
	for i := range n {
		resp.Resources = append(resp.Resources, &discoveryv3.Resource{
			Name:     fmt.Sprintf("inbound-vip|80|http|service-%d.namespace.svc.cluster.local", i),
			Resource: &anypb.Any{TypeUrl: TypeCluster, Value: []byte(strings.Repeat("x", 500))},
		})
	}
	return resp
}

// TestOversizedInitialVersionsAreOmitted verifies that a client whose cached
// versions would exceed istiod's request size limit omits them after a
// reconnect. It must then treat the first response as the complete set of
// resources.
func TestOversizedInitialVersionsAreOmitted(t *testing.T) {
	m := newStateMachine(&corev3.Node{Id: "n"}, []string{TypeCluster}, nil)
	const n = 40_000
	m.connect()
	m.takePendingXDSRequests()
	m.receiveResponse(clusterResponse(n))
	m.finishResponse(nil, time.Now())

	m.connect()
	if got := m.takePendingXDSRequests()[0]; len(got.GetInitialResourceVersions()) != 0 {
		t.Fatalf("the request has %d initial versions, want none", len(got.GetInitialResourceVersions()))
	}
	u := m.receiveResponse(clusterResponse(n - 2))
	if u == nil {
		t.Fatal("receiveResponse() = nil, want an update")
	}
	if len(u.Removed) != 2 {
		t.Fatalf("number of removed resources = %d, want 2", len(u.Removed))
	}
	if len(u.Changed) != 0 {
		t.Fatalf("number of changed resources = %d, want 0", len(u.Changed))
	}
	m.finishResponse(nil, time.Now())
	if got := len(m.snapshotForTypeURL(TypeCluster).Entries); got != n-2 {
		t.Errorf("the cache has %d entries, want %v", got, n-2)
	}
	// Only the first response is treated as complete.
	if u := m.receiveResponse(clusterResponse(1)); u != nil {
		t.Errorf("the second response removed %d resources, want no update", len(u.Removed))
	}
	m.finishResponse(nil, time.Now())
}

// BenchmarkUnchangedPush measures a push of 10,000 clusters, none of which has
// changed.
func BenchmarkUnchangedPush(b *testing.B) {
	m := newStateMachine(&corev3.Node{Id: "n"}, []string{TypeCluster}, nil)
	m.connect()
	m.takePendingXDSRequests()
	resp := clusterResponse(10_000)
	b.ReportAllocs()
	for b.Loop() {
		m.receiveResponse(resp)
		m.finishResponse(nil, time.Time{})
		m.takePendingXDSRequests()
	}
}

func TestKeepaliveParams(t *testing.T) {
	for _, c := range []struct {
		config        Config
		time, timeout time.Duration
	}{
		{Config{}, 30 * time.Second, 10 * time.Second},
		{Config{Keepalive: 5 * time.Minute, KeepaliveTimeout: time.Minute}, 5 * time.Minute, time.Minute},
	} {
		got := c.config.keepaliveParams()
		if got.Time != c.time {
			t.Errorf("Time = %v, want %v", got.Time, c.time)
		}
		if got.Timeout != c.timeout {
			t.Errorf("Timeout = %v, want %v", got.Timeout, c.timeout)
		}
		if got.PermitWithoutStream {
			t.Error("PermitWithoutStream = true, want false")
		}
	}
}
