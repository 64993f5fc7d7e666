package diagnosis

import (
	"crypto/x509"
	"errors"
	"io"
	"net/netip"
	"strings"
	"syscall"
	"testing"

	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/telemetry/failures"
	"github.com/gowaypoint/gowaypoint/waypoint/cluster"
	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
	"github.com/gowaypoint/gowaypoint/waypoint/identity"
	"github.com/gowaypoint/gowaypoint/waypoint/status/eventlog"
	"github.com/gowaypoint/gowaypoint/waypoint/status/problems"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/hbone"
)

// failureAt returns a failure to reach ep, a pod of cart.shop.
func failureAt(t *testing.T, ep *compiled.Endpoint, peer *telemetry.Peer) *Facts {
	m := cluster.NewManager(cluster.Options{})
	t.Cleanup(m.Close)
	m.Update(&compiled.Config{
		Clusters: map[string]*compiled.Cluster{"c": {Name: "c", Endpoints: []*compiled.Endpoint{ep}}},
	})
	return &Facts{
		Cause:   failures.EndpointUnreachable,
		Cluster: m.Get("c"),
		Host:    m.Get("c").Hosts()[0],
		Record: &telemetry.Record{
			Protocol:           telemetry.HTTP11,
			UpstreamCluster:    "inbound-vip|80|http|cart.shop.svc.cluster.local",
			UpstreamHost:       ep.DisplayName,
			UpstreamAddress:    ep.Address,
			UpstreamViaGateway: ep.ViaNetworkGateway,
			Destination:        peer,
		},
	}
}

func remoteEndpoint() *compiled.Endpoint {
	tls, connect := compiled.Hop{TLS: &compiled.ClientTLS{}}, compiled.Hop{Connect: &compiled.ConnectRequest{}}
	return &compiled.Endpoint{
		DisplayName:       "envoy://inner_connect_originate/192.0.2.3:15008",
		Address:           netip.MustParseAddrPort("192.0.2.3:15008"),
		Weight:            1,
		ViaNetworkGateway: true,
		Hops:              []compiled.Hop{{Dial: "192.0.2.3:15008"}, tls, connect, tls, connect},
	}
}

func TestFailureNamesGatewayOrPodBehindIt(t *testing.T) {
	const gateway = "east-west gateway 192.0.2.3:15008 in cluster west"
	const pod = "a pod in cluster west (behind east-west gateway 192.0.2.3:15008)"
	for _, tt := range []struct {
		hop   int
		err   error
		cause failures.Cause
		want  string
	}{
		{1, syscall.ECONNREFUSED, failures.EndpointUnreachable, "failed to connect to " + gateway},
		{2, errors.New("unknown authority"), failures.EndpointUnreachable, "failed to connect to " + gateway},
		{3, &hbone.StatusError{Status: 503}, failures.EndpointUnreachable, gateway + " did not open a tunnel"},
		{3, &hbone.StatusError{Status: 403}, failures.EndpointUnreachable, gateway + " did not open a tunnel"},
		{4, io.EOF, failures.EndpointUnreachable, gateway + " accepted the tunnel, but no connection to a pod"},
		{5, &hbone.StatusError{Status: 503}, failures.PortClosed, pod + " does not accept connections on the targetPort"},
		{5, &hbone.StatusError{Status: 401}, failures.EndpointDenied, "the ztunnel of " + pod + " denied"},
		{0, io.EOF, failures.EndpointUnreachable, "failed to connect to " + pod},
	} {
		failure := failureAt(t, remoteEndpoint(), &telemetry.Peer{Cluster: "west", Remote: true})
		failure.Err = &cluster.ConnectError{Step: "any", Err: tt.err, Hop: tt.hop}
		if f := failure.DiagnoseFailure(); f.Cause != tt.cause || !strings.HasPrefix(f.Reason(), tt.want) {
			t.Errorf("hop %d, %v: got %s: %q, want %s: %q", tt.hop, tt.err, f.Cause, f.Reason(), tt.cause, tt.want)
		}
	}
}

func TestNoMessageCallsTheGatewayAnEndpoint(t *testing.T) {
	for cause := range failures.Cause(failures.NumCauses) {
		failure := failureAt(t, remoteEndpoint(), nil)
		failure.Cause = cause
		f := failure.DiagnoseFailure()
		text := f.Reason() + " " + f.Hint()
		if strings.Count(text, "192.0.2.3") != strings.Count(text, "gateway 192.0.2.3") {
			t.Errorf("%s: message %q names 192.0.2.3 without calling it a gateway", cause, text)
		}
		for _, unwanted := range []string{"port 15008 of", "port 15008 serves"} {
			if strings.Contains(text, unwanted) {
				t.Errorf("%s: message = %q, want it not to contain %q", cause, text, unwanted)
			}
		}
		if strings.Contains(text, "192.0.2.3") && !strings.Contains(text, "in another network") {
			t.Errorf("%s: %q does not say that the pod is remote", cause, text)
		}
	}
}

// An east-west gateway dials a pod's ztunnel, never its targetPort.
func TestGatewayDoesNotBlameTargetPort(t *testing.T) {
	failure := failureAt(t, &compiled.Endpoint{
		DisplayName: "envoy://relay/10.0.0.1:8080",
		Address:     netip.MustParseAddrPort("10.0.0.1:8080"),
		Weight:      1,
		Hops:        []compiled.Hop{{Dial: "10.0.0.1:15008"}},
	}, nil)
	failure.Err = &cluster.ConnectError{Step: "dial", Err: syscall.ECONNREFUSED, Hop: 1}
	if f := failure.DiagnoseFailure(); f.Cause != failures.EndpointUnreachable {
		t.Errorf("cause = %s (%s), want endpoint_unreachable", f.Cause, f.Reason())
	}
}

func TestExpiredCertificateOfZtunnelIsNamed(t *testing.T) {
	pod := &compiled.Endpoint{
		Address: netip.MustParseAddrPort("192.0.2.3:80"),
		Weight:  1,
		Hops:    []compiled.Hop{{Dial: "192.0.2.3:15008"}, {TLS: &compiled.ClientTLS{}}, {Connect: &compiled.ConnectRequest{}}},
	}
	expired := x509.CertificateInvalidError{Cert: &x509.Certificate{}, Reason: x509.Expired}
	for err, want := range map[error]string{
		&identity.VerifyError{Err: expired}: "Restart the ztunnel on its node",
		io.EOF:                              "NetworkPolicy",
	} {
		failure := failureAt(t, pod, nil)
		failure.Err = &cluster.ConnectError{Step: "TLS", Err: err}
		if hint := failure.DiagnoseFailure().Hint(); !strings.Contains(hint, want) {
			t.Errorf("%v: hint = %q, want %q in it", err, hint, want)
		}
	}
}

func TestExpiredCertificateOfApplicationIsNotBlamedOnZtunnel(t *testing.T) {
	withTLS := compiled.Hop{TLS: &compiled.ClientTLS{}}
	pod := &compiled.Endpoint{
		Address: netip.MustParseAddrPort("192.0.2.3:443"),
		Weight:  1,
		Hops:    []compiled.Hop{{Dial: "192.0.2.3:15008"}, withTLS, {Connect: &compiled.ConnectRequest{}}, withTLS},
	}
	expired := &identity.VerifyError{Err: x509.CertificateInvalidError{Cert: &x509.Certificate{}, Reason: x509.Expired}}
	for hop, want := range map[int]bool{2: true, 4: false} {
		failure := failureAt(t, pod, nil)
		failure.Err = &cluster.ConnectError{Step: "TLS", Err: expired, Hop: hop}
		if got := failure.DiagnoseFailure().ZtunnelCertificateExpired; got != want {
			t.Errorf("hop %d: ZtunnelCertificateExpired = %t, want %t", hop, got, want)
		}
	}
}

func TestMissingRevocationListForEndpointIsAProblem(t *testing.T) {
	withTLS := compiled.Hop{TLS: &compiled.ClientTLS{}}
	pod := &compiled.Endpoint{
		Address: netip.MustParseAddrPort("192.0.2.3:443"),
		Weight:  1,
		Hops:    []compiled.Hop{{Dial: "192.0.2.3:15008"}, withTLS, {Connect: &compiled.ConnectRequest{}}, withTLS},
	}
	noList := &identity.VerifyError{Err: &identity.NoCurrentCRLError{Err: errors.New("no revocation list")}}
	// The application's own TLS has the lists of its DestinationRule, not those of the mesh.
	for hop, want := range map[int]bool{2: true, 4: false} {
		log := NewLog(eventlog.New(nil))
		log.Handshakes = &problems.HandshakeMonitor{}
		facts := failureAt(t, pod, nil)
		facts.Err = &cluster.ConnectError{Step: "TLS", Err: noList, Hop: hop}
		log.Diagnose(facts)

		if hint := facts.Record.Failure.Hint(); strings.Contains(hint, "ca-crl.pem") != want {
			t.Errorf("hop %d: hint = %q, want the advice to renew the mesh's lists: %t", hop, hint, want)
		}
		all := log.Handshakes.Problems()
		if isReported := len(all) == 1 && all[0].LacksRevocationList; isReported != want {
			t.Errorf("hop %d: Problems() = %+v, want one for the list: %t", hop, all, want)
		}
	}
}
