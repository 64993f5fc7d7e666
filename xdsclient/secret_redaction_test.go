package xdsclient

import (
	"strings"
	"testing"
	"time"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	discoveryv3 "github.com/envoyproxy/go-control-plane/envoy/service/discovery/v3"
	"google.golang.org/protobuf/types/known/anypb"
)

// TestRedactedSecretsNeverReachHandlerOrCache verifies that the data that
// Config.Clean removes reaches neither the handler nor the cache, whether the
// resource is accepted or rejected. A resource that differs only in that data
// is treated as unchanged.
func TestRedactedSecretsNeverReachHandlerOrCache(t *testing.T) {
	m := newStateMachine(&corev3.Node{Id: "n"}, []string{TypeCluster}, nil)
	m.sanitizeResource = func(typeURL string, value []byte) []byte {
		if typeURL != TypeCluster {
			t.Errorf("redaction ran for %s, want only clusters", typeURL)
		}
		text, _, _ := strings.Cut(string(value), "secret")
		return []byte(text)
	}
	m.connect()
	m.takePendingXDSRequests()
	send := func(value string) *Update {
		return m.receiveResponse(&discoveryv3.DeltaDiscoveryResponse{
			TypeUrl: TypeCluster,
			Resources: []*discoveryv3.Resource{
				{Name: "a", Resource: &anypb.Any{TypeUrl: TypeCluster, Value: []byte(value)}},
			},
		})
	}
	u := send("plain secret 1")
	if got := string(u.Changed[0].Value); got != "plain " {
		t.Errorf("the handler received %q, want the secret redacted", got)
	}
	m.finishResponse(nil, time.Time{})
	if r, _ := m.accepted(TypeCluster, "a"); string(r.Value) != "plain " {
		t.Errorf("cached value = %q, want the secret redacted", r.Value)
	}
	if u := send("plain secret 2"); u != nil {
		t.Errorf("update after only the secret changed = %+v, want none", u)
	}
	m.finishResponse(nil, time.Time{})
	m.finishResponse([]Rejection{send("bad secret").Changed[0].Reject("", "no")}, time.Time{})
	failed := m.rejectedEntries(TypeCluster)
	if len(failed) != 1 || string(failed[0].Failure.Resource.Value) != "bad " {
		t.Errorf("rejected entries = %+v, want one with the secret redacted", failed)
	}
}
