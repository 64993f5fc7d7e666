package rpc

import (
	"fmt"
	"strings"
	"testing"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/waypoint/cluster"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
)

func compileGoogleGRPC(t *testing.T, uri, more string) (*GRPCService, error) {
	t.Helper()
	g := &corev3.GrpcService{}
	err := protojson.Unmarshal(fmt.Appendf(nil, `{"google_grpc": {"target_uri": %q %s}}`, uri, more), g)
	testutil.NoError(t, err)
	return NewService(g)
}

func TestGoogleGRPCTargetURIs(t *testing.T) {
	for uri, want := range map[string]string{
		"opa.opa.svc:9191":        "opa.opa.svc:9191 {opa.opa.svc 9191}",
		"dns:///opa:9191":         "opa:9191 {opa 9191}",
		"dns:opa:9191":            "opa:9191 {opa 9191}",
		"dns:53":                  "dns:53 {dns 53}",
		"opa":                     "opa {opa 443}",
		"ipv4:127.0.0.1:9191":     "127.0.0.1:9191 {127.0.0.1 9191}",
		"ipv6:[::1]:9191":         "[::1]:9191 {::1 9191}",
		"[::1]":                   "[::1] {::1 443}",
		"":                        "",
		"opa:0":                   "",
		"opa:65536":               "",
		"o/pa:1":                  "",
		"unix:/run/opa":           "",
		"unix:1":                  "",
		"http://opa:9191":         "",
		"dns://10.0.0.1/opa:9191": "",
		"ipv4:1.1.1.1:1,2.2.2.2":  "",
	} {
		got := ""
		if s, err := compileGoogleGRPC(t, uri, ""); err == nil {
			got = fmt.Sprint(s.Authority, " ", *s.DirectTarget)
		} else if !strings.Contains(err.Error(), "google_grpc.target_uri") {
			t.Errorf("compiling target %q: error = %v, want one that names google_grpc.target_uri", uri, err)
		}
		if got != want {
			t.Errorf("%q is %q, want %q", uri, got, want)
		}
	}
}

// TestCredentialsAreRejected verifies that a google_grpc service with
// credentials is rejected, so that its calls are never sent without the
// intended protection.
func TestCredentialsAreRejected(t *testing.T) {
	for _, more := range []string{
		`"channel_credentials": {"ssl_credentials": {}}`, `"channel_credentials_plugin": [{}]`,
		`"call_credentials": [{"access_token": "a"}]`, `"call_credentials_plugin": [{}]`,
		`"credentials_factory_name": "a"`,
	} {
		_, err := compileGoogleGRPC(t, "opa:1", ","+more)
		if err == nil || !strings.Contains(err.Error(), "credentials: not supported") {
			t.Errorf(`compiling %s: error = %v, want "credentials: not supported"`, more, err)
		}
	}
}

// TestDirectCallNeedsNoCluster verifies that a service that is configured by
// address needs no cluster, and does not create one that routes or scripts
// could use.
func TestDirectCallNeedsNoCluster(t *testing.T) {
	address := (&fakeService{}).serve(t)
	m := cluster.NewManager(cluster.Options{})
	defer m.Close()
	s, err := compileGoogleGRPC(t, address, "")
	testutil.NoError(t, err)
	response := &wrapperspb.StringValue{}
	err = s.WithInitialMetadata(nil).Call(t.Context(), m, "/a.B/C", wrapperspb.String("q"), response, nil)
	if err != nil || response.GetValue() != "a" {
		t.Errorf(`Call() = %v, %v, want "a", nil`, response, err)
	}
	if m.Get(s.Cluster) != nil {
		t.Error("Get() found a cluster for the direct target, want none")
	}
}
