package waypoint_test

import (
	"bufio"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/internal/testutil/hbonepeer"

	accesslogv3 "github.com/envoyproxy/go-control-plane/envoy/config/accesslog/v3"
	listenerv3 "github.com/envoyproxy/go-control-plane/envoy/config/listener/v3"
	rbacv3 "github.com/envoyproxy/go-control-plane/envoy/config/rbac/v3"
	tlsinspectorv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/listener/tls_inspector/v3"
	networkrbacv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/network/rbac/v3"
	tcpv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/network/tcp_proxy/v3"
	matcherv3 "github.com/envoyproxy/go-control-plane/envoy/type/matcher/v3"
	"google.golang.org/protobuf/types/known/anypb"
	"google.golang.org/protobuf/types/known/durationpb"
)

// addTLSInspector adds a tls_inspector listener filter to l, as istiod does
// when a service has a TLS port.
func addTLSInspector(l *listenerv3.Listener) {
	a, _ := anypb.New(&tlsinspectorv3.TlsInspector{}) // an empty message
	l.ListenerFilters = append(l.ListenerFilters, &listenerv3.ListenerFilter{
		Name:       "tls",
		ConfigType: &listenerv3.ListenerFilter_TypedConfig{TypedConfig: a},
	})
}

// listenerEditDenyingSNI returns a function that modifies a listener by adding
// a DENY policy to each TCP filter chain. The policy matches connections whose
// SNI is name.
func listenerEditDenyingSNI(name string) func(*listenerv3.Listener) {
	a := testutil.Any(&networkrbacv3.RBAC{StatPrefix: "tcp.",
		Rules: &rbacv3.RBAC{
			Action: rbacv3.RBAC_DENY,
			Policies: map[string]*rbacv3.Policy{"name": {
				Permissions: []*rbacv3.Permission{{Rule: &rbacv3.Permission_RequestedServerName{
					RequestedServerName: &matcherv3.StringMatcher{
						MatchPattern: &matcherv3.StringMatcher_Exact{Exact: name},
					}}}},
				Principals: []*rbacv3.Principal{{Identifier: &rbacv3.Principal_Any{Any: true}}},
			}},
		}})
	return func(l *listenerv3.Listener) {
		for _, c := range l.GetFilterChains() {
			if strings.Contains(c.GetName(), "|tcp|") {
				c.Filters = append([]*listenerv3.Filter{
					{Name: "deny", ConfigType: &listenerv3.Filter_TypedConfig{TypedConfig: a}},
				}, c.GetFilters()...)
			}
		}
	}
}

func withListenerFiltersTimeout(d time.Duration, continueOnTimeout bool) func(*listenerv3.Listener) {
	return func(l *listenerv3.Listener) {
		l.ListenerFiltersTimeout = durationpb.New(d)
		l.ContinueOnListenerFiltersTimeout = continueOnTimeout
	}
}

// A recordingConn is a net.Conn without a server. It records the bytes written
// to it, and reads return io.EOF.
type recordingConn struct {
	net.Conn
	written strings.Builder
}

func (c *recordingConn) Write(p []byte) (int, error)      { return c.written.Write(p) }
func (c *recordingConn) Read([]byte) (int, error)         { return 0, io.EOF }
func (c *recordingConn) SetWriteDeadline(time.Time) error { return nil }
func (c *recordingConn) Close() error                     { return nil }

// clientHelloFor returns the bytes of a TLS ClientHello whose SNI is name. It
// appends a newline, because the test backend (serveServerFirstProtocol)
// replies only to complete lines.
func clientHelloFor(name string) string {
	c := &recordingConn{}
	// Fails, since there is no server.
	_ = tls.Client(c, &tls.Config{ServerName: name, MinVersion: tls.VersionTLS12}).Handshake()
	return c.written.String() + "\n"
}

const protocolSniffingTCPCluster, explicitTCPPortCluster = "inbound-vip|7000|tcp|helloworld.default.svc.cluster.local",
	"inbound-vip|9000|tcp|helloworld.default.svc.cluster.local"

// dialAndReadServerGreeting opens a tunnel to targetAddr, where the backend
// sends a greeting line first, and reads that line. It returns the connection,
// a reader for the connection and the line. The line is empty if no greeting
// arrives.
func dialAndReadServerGreeting(
	t *testing.T, c *hboneClient, targetAddr string,
) (hbonepeer.Tunnel, *bufio.Reader, string) {
	t.Helper()
	conn, err := c.openTunnel(targetAddr)
	if err != nil { // the reset arrived before the 200 was read
		return conn, nil, ""
	}
	r := bufio.NewReader(conn)
	line, _ := r.ReadString('\n') // fails on a reset
	return conn, r, line
}

// TestSNIPolicyInsideTunnel verifies that policies see the SNI of a ClientHello
// inside a tunnel before the proxy dials the upstream. If only the access log
// needs the SNI, a server-first protocol is not delayed by waiting for a
// ClientHello.
func TestSNIPolicyInsideTunnel(t *testing.T) {
	t.Parallel()
	log := filepath.Join(t.TempDir(), "log")
	logged := editTCPProxy(func(p *tcpv3.TcpProxy) {
		p.AccessLog = []*accesslogv3.AccessLog{fileAccessLog(t, log, "%REQUESTED_SERVER_NAME%\n")}
	})
	m := newSampleMesh(t, removeRBACFilters, addTLSInspector, logged)
	m.startHBONEPod(podV1IP, serveServerFirstProtocol)
	m.setEndpoints(explicitTCPPortCluster, podV1IP+":9000")
	m.startWaypoint()
	c := m.newHBONEClient("sleep")
	sendHello := func(conn net.Conn, r *bufio.Reader, name string) error {
		if _, err := io.WriteString(conn, clientHelloFor(name)); err != nil {
			return err
		}
		_, err := r.ReadString('\n')
		return err
	}
	conn, r, line := dialAndReadServerGreeting(t, c, tcpServiceAddr)
	if line != "220 who are you?\n" {
		t.Fatalf("greeting without a policy = %q, want 220", line)
	}
	testutil.NoError(t, sendHello(conn, r, "Open.example"))

	// A new policy that denies the SNI of an open session ends that session.
	// Sessions with other names are not affected.
	m.editMainListener(listenerEditDenyingSNI("open.example"))
	testutil.Within(t, testutil.WaitLimit, func() error {
		if err := sendHello(conn, r, "x.example"); err == nil {
			return errors.New("the session is still open, want it closed")
		}
		return nil
	})
	for name, passes := range map[string]bool{"open.example": false, "OPEN.example": false, "other.example": true} {
		conn, err := c.openTunnel(tcpServiceAddr)
		testutil.NoError(t, err)
		r := bufio.NewReader(conn)
		if _, err := io.WriteString(conn, clientHelloFor(name)); err != nil {
			t.Fatal(err)
		}
		line, _ := r.ReadString('\n') // fails on a reset
		if passes != (line == "220 who are you?\n") {
			t.Errorf("%s: greeting = %q, want allowed = %v", name, line, passes)
		}
		_ = conn.Close()
	}
	testutil.Eventually(t, "the log", func() error {
		b, err := os.ReadFile(log)
		got := string(b)
		if err == nil && (strings.Count(got, "open.example\n") != 3 || strings.Count(got, "other.example\n") != 1) {
			err = fmt.Errorf("log = %q, want open.example 3 times and other.example once", got)
		}
		return err
	})
}

// TestListenerFiltersTimeout verifies the handling of a client that sends
// nothing on an inspected port. Its connection is closed after
// listener_filters_timeout, or continues as plain TCP if
// continue_on_listener_filters_timeout is set. A ClientHello that arrives later
// is still checked against the policy.
func TestListenerFiltersTimeout(t *testing.T) {
	t.Parallel()
	m := newSampleMesh(t, removeRBACFilters, withListenerFiltersTimeout(200*time.Millisecond, false))
	m.startHBONEPod(podV1IP, serveServerFirstProtocol)
	m.setEndpoints(protocolSniffingTCPCluster, podV1IP+":7000")
	m.startWaypoint()
	c := m.newHBONEClient("sleep")
	if _, _, line := dialAndReadServerGreeting(t, c, protocolSniffingServiceAddr); line != "" {
		t.Errorf("greeting after the timeout = %q, want none", line)
	}
	m.pushConfigAndWait(t, func() {
		m.editMainListener(withListenerFiltersTimeout(200*time.Millisecond, true), addTLSInspector,
			listenerEditDenyingSNI("late.example"))
	})
	for name, passes := range map[string]bool{"late.example": false, "other.example": true, "": true} {
		conn, r, line := dialAndReadServerGreeting(t, c, protocolSniffingServiceAddr)
		if line != "220 who are you?\n" {
			t.Fatalf("greeting after the timeout = %q, want 220", line)
		}
		payload := "me\n"
		if name != "" {
			payload = clientHelloFor(name)
		}
		_, err := io.WriteString(conn, payload)
		testutil.NoError(t, err)
		if line, err := r.ReadString('\n'); passes != (err == nil) {
			t.Errorf("late ClientHello for %q: greeting = %q, %v, want allowed = %v", name, line, err, passes)
		}
		_ = conn.Close()
	}
}
